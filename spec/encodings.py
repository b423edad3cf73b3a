"""Decodes text files in the encodings that editors commonly use."""

from __future__ import annotations

import codecs
from pathlib import Path

# The UTF-32 byte order mark starts with the UTF-16 one, so it must be tried first.
_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


class NotText(ValueError):
    """Reports content that cannot be read as text. `line` counts from 1, and is 0 if the file is too large."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


def read_text(path: Path, bytes_max: int) -> str:
    """Reads a text file regardless of the locale. Raises OSError, or NotText if it is undecodable or too large."""
    with path.open("rb") as file:
        return decoded(file.read(bytes_max + 1), bytes_max)


def decoded(data: bytes, bytes_max: int) -> str:
    """Decodes UTF-8, or the UTF-16 and UTF-32 that Windows editors write. Raises NotText."""
    if len(data) > bytes_max:
        raise NotText(0, f"the file is larger than {bytes_max} bytes")
    encoding = "utf-8"
    for mark, name in _MARKS:
        if data.startswith(mark):
            data = data[len(mark) :]
            encoding = name
            break
    else:
        if data[1:2] == b"\0" != data[:1]:
            encoding = "utf-16-le"
        elif data[:1] == b"\0" != data[1:2]:
            encoding = "utf-16-be"
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        if encoding != "utf-8":
            raise NotText(line, f"the file begins like {encoding.upper()}, but is not; save it as UTF-8") from error
        byte = data[error.start]
        raise NotText(line, f"byte 0x{byte:02X} is not UTF-8 text; save the file as UTF-8") from error


def join_surrogates(text: str) -> str:
    """Joins the surrogate pairs that JSON uses above U+FFFF. Raises ValueError on a lone surrogate."""
    if text.isascii():
        return text
    try:
        return text.encode("utf-16-le", "surrogatepass").decode("utf-16-le")
    except UnicodeDecodeError:
        surrogate = next(char for char in text if "\ud800" <= char <= "\udfff")
        raise ValueError(f"\\u{ord(surrogate):04x} is half of a character, and the other half is missing") from None
