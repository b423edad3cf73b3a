// Generates src/gen/api_pb.{d.ts,js} from the .proto files.
//
// The types cover the whole of Control. The descriptors that go into the bundle hold only the methods, messages and
// fields whose names occur in the sources. That keeps the page small, and other changes of the API need no new build.
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { clone, create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  CodeGeneratorRequestSchema,
  CodeGeneratorResponseSchema,
  FileDescriptorProtoSchema,
  FileDescriptorSetSchema,
} from "@bufbuild/protobuf/wkt";

const PACKAGE = "fairway.v1";
const BUFFER_BYTES_MAX = 64 << 20;

/** control.proto and all that it imports, as one file whose order does not depend on where a message is defined. */
function readApi(python) {
  const folder = mkdtempSync(join(tmpdir(), "fairway-page-"));
  try {
    const set = join(folder, "set");
    const options = ["-I.", "--include_imports", `--descriptor_set_out=${set}`, "proto/control.proto"];
    execFileSync(python, ["-m", "grpc_tools.protoc", ...options], { cwd: "..", stdio: "inherit" });
    const files = fromBinary(FileDescriptorSetSchema, readFileSync(set)).file;
    const all = (key) => files.flatMap((file) => file[key]).sort((a, b) => (a.name < b.name ? -1 : 1));
    return create(FileDescriptorProtoSchema, {
      name: "api.proto",
      package: PACKAGE,
      syntax: "proto3",
      messageType: all("messageType"),
      enumType: all("enumType"),
      service: all("service").filter((service) => service.name === "Control"),
    });
  } finally {
    rmSync(folder, { recursive: true });
  }
}

const lowerFirst = (name) => name[0].toLowerCase() + name.slice(1);
const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());

/** Drops from `message` the fields that `words` lacks. Returns the types that the others refer to. */
function pruneFields(message, path, words) {
  if (!message.options?.mapEntry) {
    const inOneof = (field) => Object.hasOwn(field, "oneofIndex");
    const groupOf = new Map(message.field.filter(inOneof).map((field) => [field, message.oneofDecl[field.oneofIndex]]));
    const named = (part) => part && (words.has(camelCase(part.name)) || words.has(`${camelCase(part.name)}$`));
    message.field = message.field.filter((field) => named(field) || named(groupOf.get(field)));
    message.oneofDecl = [...new Set(message.field.filter(inOneof).map((field) => groupOf.get(field)))];
    for (const field of message.field.filter(inOneof)) field.oneofIndex = message.oneofDecl.indexOf(groupOf.get(field));
  }
  message.reservedRange = [];
  const types = message.field.map((field) => field.typeName).filter(Boolean);
  message.nestedType = message.nestedType.filter(
    (nested) => !nested.options?.mapEntry || types.includes(`${path}.${nested.name}`),
  );
  return types.concat(message.nestedType.flatMap((nested) => pruneFields(nested, `${path}.${nested.name}`, words)));
}

/** What sources with these identifiers can use of `api`. */
function prune(api, words) {
  const file = clone(FileDescriptorProtoSchema, api);
  const [control] = file.service;
  control.method = control.method.filter((method) => words.has(lowerFirst(method.name)));
  const topName = (type) => type.slice(PACKAGE.length + 2).split(".")[0];
  const kept = new Set(control.method.flatMap((method) => [method.inputType, method.outputType]).map(topName));
  // Values that are imported by name: enums and schemas, also nested ones such as Rollout_State.
  for (const word of words) {
    if (word.endsWith("Schema") || /^[A-Z][a-z]\w*_[A-Z]/.test(word)) kept.add(word.replace(/_.*|Schema$/, ""));
  }
  for (const { name } of file.enumType) if (words.has(name)) kept.add(name);
  const messages = new Map(file.messageType.map((message) => [message.name, message]));
  for (const name of kept) {
    if (!messages.has(name)) continue;
    for (const type of pruneFields(messages.get(name), `.${PACKAGE}.${name}`, words)) kept.add(topName(type));
  }
  file.messageType = file.messageType.filter((message) => kept.has(message.name));
  file.enumType = file.enumType.filter((values) => kept.has(values.name));
  return file;
}

function generate(file, target) {
  const request = create(CodeGeneratorRequestSchema, {
    fileToGenerate: [file.name],
    protoFile: [file],
    parameter: `target=${target}`,
  });
  const output = execFileSync(process.execPath, ["node_modules/.bin/protoc-gen-es"], {
    input: toBinary(CodeGeneratorRequestSchema, request),
    maxBuffer: BUFFER_BYTES_MAX,
  });
  const response = fromBinary(CodeGeneratorResponseSchema, output);
  if (response.error) throw new Error(`protoc-gen-es: ${response.error}`);
  mkdirSync("src/gen", { recursive: true });
  for (const { name, content } of response.file) writeFileSync(join("src/gen", name), content);
}

/** `python` has grpcio-tools. `sources` is the text of all that imports the generated module. */
export function generateApi(python, sources) {
  const api = readApi(python);
  generate(api, "dts");
  generate(prune(api, new Set(sources.match(/[A-Za-z_$][\w$]*/g))), "js");
}
