"""Implements `completion`, which generates scripts for bash, zsh and fish.

The scripts fetch names from the cluster (complete.py), and embed each command's syntax, which `facts` returns. Of a
command's Facts, `below` are its subcommands, `words` the fixed choices for its arguments, `values` what each option
takes, and `kinds` the kinds of objects that its arguments name. `runs_command` means that its remaining arguments are
another command line.
"""

from __future__ import annotations

import argparse
import shlex

from cli.completion_facts import Facts, facts
from connection.failure import EXIT_OK

WORD = "__complete"  # the hidden command that lists names: fairway [--context NAME | --socket PATH] WORD KINDS

# Functions shared by bash and zsh that parse the words before the cursor. They must avoid the variable names
# that zsh reserves (path, words, options, status). `_fairway_look` finds the command that is being typed, and
# `_fairway_offer` selects the completions. `taker` is an option that still awaits its value, and `fw_where` collects
# the connection options, such as --context.
_PARSE_FUNCTIONS = """\
_fairway_look() {
  local word part taker=""
  fw_path="" fw_count=0 fw_value="" fw_where=""
  _fairway_facts ""
  for word in "$@"; do
    if [ -n "$taker" ]; then
      case $taker in --context|--socket|--tenant) fw_where="$fw_where $taker $word" ;; esac
      taker=""
      continue
    fi
    case $word in
      --) fw_count=1; [ -n "$fw_runs" ] && return ;;
      -*) case " $fw_values " in *" $word="*) taker=$word ;; esac ;;
      *)
        case " $fw_below " in
          *" $word "*) fw_path="${fw_path:+$fw_path }$word"; _fairway_facts "$fw_path" ;;
          *) fw_count=$((fw_count + 1)); [ -n "$fw_runs" ] && return ;;
        esac ;;
    esac
  done
  for part in $fw_values; do
    case $part in "$taker="*) fw_value=${part#*=} ;; esac
  done
}
# Sets fw_offered, words, and fw_kinds, kinds of names, for the word that begins with $1; fails where a command line of
# its own is typed.
_fairway_offer() {
  fw_offered=""
  if [ -n "$fw_value" ]; then
    fw_kinds=""
    case $fw_value in
      -) ;;
      [a-z]*) fw_offered=${fw_value//,/ } ;;
      *) fw_kinds=$fw_value ;;
    esac
    return 0
  fi
  [ -n "$fw_runs" ] && [ "$fw_count" -gt 0 ] && return 1
  case $1 in
    -*) fw_offered=$fw_options fw_kinds="" ;;
    *) fw_offered="$fw_below $fw_words" ;;
  esac
}
"""

_BASH = """\
_fairway() {
  local fw_path fw_count fw_value fw_where fw_below fw_words fw_options fw_values fw_kinds fw_runs fw_offered
  local line=${COMP_LINE:0:COMP_POINT} current="" before
  local -a typed
  read -ra typed <<<"$line"  # COMP_WORDS is cut at : and =, which names have
  if [[ $line != *[[:space:]] ]]; then
    current=${typed[-1]}
    unset "typed[-1]"
  fi
  _fairway_look "${typed[@]:1}"
  _fairway_offer "$current" || { compopt -o default; return; }
  if [[ -n $fw_kinds && $fw_kinds != FILE ]]; then
    fw_offered+=" $("${typed[0]}" $fw_where @WORD@ "$fw_kinds" 2>/dev/null)"
  fi
  mapfile -t COMPREPLY < <(compgen -W "$fw_offered" -- "$current")
  if [[ "|$fw_kinds|" == *"|FILE|"* ]]; then
    compopt -o filenames
    mapfile -t -O "${#COMPREPLY[@]}" COMPREPLY < <(compgen -f -- "$current")
  fi
  [[ ${COMPREPLY[0]} == *= ]] && compopt -o nospace
  before=${current%"${current##*[:=]}"}
  [[ -z $before ]] || COMPREPLY=("${COMPREPLY[@]#"$before"}")
}
complete -F _fairway fairway
"""

_ZSH = """\
_fairway_ask() {
  setopt local_options sh_word_split  # as the functions above expect; those of zsh itself do not
  _fairway_look "${(@)words[2,CURRENT-1]}"
  _fairway_offer "${words[CURRENT]}" || return 1
  found=($fw_offered)
  if [[ -n $fw_kinds && $fw_kinds != FILE ]]; then
    found+=($("${words[1]}" $fw_where @WORD@ "$fw_kinds" 2>/dev/null))
  fi
}
_fairway() {
  local fw_path fw_count fw_value fw_where fw_below fw_words fw_options fw_values fw_kinds fw_runs fw_offered
  local -a found ending
  _fairway_ask || { _files; return; }
  [[ "|$fw_kinds|" != *"|SERVICE=|"* ]] || ending=(-S '')
  compadd "${ending[@]}" -a found
  [[ "|$fw_kinds|" != *"|FILE|"* ]] || _files
}
if [[ ${funcstack[1]} == _fairway ]]; then
  _fairway "$@"  # loaded from a folder of fpath, by the first Tab
else
  (( $+functions[compdef] )) || { autoload -Uz compinit && compinit -i; }
  compdef _fairway fairway
fi
"""

_FISH = """\
function __fairway_complete
    set -l current (commandline -ct)
    set -l taker ""
    set -l count 0
    set -l where
    set -l here ""
    __fairway_facts ""
    for word in (commandline -opc)[2..]
        if test -n "$taker"
            contains -- $taker --context --socket --tenant; and set -a where $taker $word
            set taker ""
            continue
        end
        switch $word
            case --
                set count 1
            case '-*'
                string match -q -- "$word=*" $fw_values; and set taker $word
            case '*'
                if contains -- $word (string replace -r '\\t.*' '' -- $fw_below)
                    set here (string trim -- "$here $word")
                    __fairway_facts "$here"
                else
                    set count (math $count + 1)
                end
        end
        if test -n "$fw_runs" -a $count -gt 0
            __fish_complete_path $current
            return
        end
    end
    set -l kinds $fw_kinds
    if test -n "$taker"
        set kinds (string replace -- "$taker=" "" (string match -- "$taker=*" $fw_values))
        if string match -qr '^[a-z]' -- $kinds
            string split , -- $kinds
            return
        end
    else if string match -q -- '-*' $current
        printf '%s\\n' $fw_options
        return
    else
        printf '%s\\n' $fw_below $fw_words
    end
    if test -n "$kinds" -a "$kinds" != FILE -a "$kinds" != -
        fairway $where @WORD@ $kinds 2>/dev/null
    end
    contains FILE (string split '|' -- $kinds); and __fish_complete_path $current
end
complete -c fairway -f -a '(__fairway_complete)'
"""


def print_script(options: argparse.Namespace) -> int:
    print({"bash": bash, "zsh": zsh, "fish": fish}[options.shell](), end="")
    return EXIT_OK


def bash() -> str:
    return f"{_shared_script()}{_BASH}".replace("@WORD@", WORD)


def zsh() -> str:
    return f"#compdef fairway\n{_shared_script()}{_ZSH}".replace("@WORD@", WORD)


def _shared_script() -> str:
    cases = "\n".join(f"    {shlex.quote(path)}) {_assignments(command)} ;;" for path, command in facts().items())
    reset_variables = 'fw_below="" fw_words="" fw_options="" fw_values="" fw_kinds="" fw_runs=""'
    return f"_fairway_facts() {{\n  {reset_variables}\n  case $1 in\n{cases}\n  esac\n}}\n{_PARSE_FUNCTIONS}"


def _assignments(command: Facts) -> str:
    variables = {
        "below": " ".join(command.below),
        "words": " ".join(command.words),
        "options": " ".join(command.options),
        "values": " ".join(f"{name}={value}" for name, value in command.values.items()),
        "kinds": command.kinds,
        "runs": "1" if command.runs_command else "",
    }
    return " ".join(f"fw_{name}={shlex.quote(text)}" for name, text in variables.items() if text)


def fish() -> str:
    """Returns the fish script, including the descriptions that fish shows beside commands and options."""
    lines = ["function __fairway_facts"]
    names = ("below", "words", "options", "values", "kinds", "runs")
    lines += [f"    set -g fw_{name}" for name in names]
    lines.append("    switch $argv[1]")
    for path, command in facts().items():
        lines.append(f"        case {_quoted(path)}")
        lists = (
            [f"{word}\t{description}" for word, description in command.below.items()],
            [*command.words],
            [f"{name}\t{description}" for name, description in command.options.items()],
            [f"{name}={value}" for name, value in command.values.items()],
            [command.kinds] if command.kinds else [],
            ["1"] if command.runs_command else [],
        )
        for name, values in zip(names, lists, strict=True):
            if values:
                lines.append(f"            set fw_{name} {' '.join(map(_quoted, values))}")
    return "\n".join([*lines, "    end", "end", _FISH]).replace("@WORD@", WORD)


def _quoted(text: str) -> str:
    """Quotes text for fish, where only backslashes and single quotes need escaping inside single quotes."""
    escaped = text.replace("\\", "\\\\").replace("'", "\\'")
    return f"'{escaped}'"
