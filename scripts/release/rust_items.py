"""Prints Rust code that compiles only while a crate has all of its present public items, with their types.

    rust_items.py CRATE_DIRECTORY

It reads the source and relies on rustfmt's layout. It fails at a public item that it cannot describe. Of an item that
is re-exported from another crate, it records only the path.
"""

import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

DERIVES = {"Debug": "std::fmt::Debug", "Hash": "std::hash::Hash", "Deserialize": "serde::de::DeserializeOwned"}
DEFINITION = re.compile(
    r"(pub(?:\(\w+\))? )?(?:(?:const |async )?(fn)|(struct|enum|type|trait|const|static|mod)) (\w+)"
)
SIGNATURE = re.compile(r"pub (?:const )?(async )?fn \w+(<.*?>)?\(((?:[^()]|\([^()]*\))*)\)(?: -> (.*))?")


@dataclass
class Item:
    """An item, a field or a variant, without its comments."""

    attributes: str
    text: str

    def head(self) -> str:
        """Returns the text before the body, on one line."""
        text = re.sub(r"\s+", " ", self.text.split(" {")[0])
        return text.replace("( ", "(").replace(", )", ")").rstrip(",;")

    def members(self) -> list["Item"]:
        return split_items(textwrap.dedent("\n".join(self.text.splitlines()[1:-1])))


def split_items(source: str) -> list[Item]:
    """Splits source code at its lines without indentation, and drops the items that are compiled conditionally."""
    code = re.sub(r"(?m)^\s*//.*\n", "", source)
    items, attributes = [], ""
    for text in re.split(r"\n(?=[\w#])(?!where\b)", code):
        if text.startswith("#"):
            attributes += text
            continue
        if text.strip() and "#[cfg(" not in attributes:
            items.append(Item(attributes, text.strip()))
        attributes = ""
    return items


def split_list(text: str) -> list[str]:
    """Splits at the commas that are outside brackets."""
    parts, depth = [""], 0
    for token in re.findall(r"->|.", text, re.DOTALL):
        depth += (token in "<([{") - (token in ">)]}")
        if token == "," and depth == 0:
            parts.append("")
        else:
            parts[-1] += token
    return [part.strip() for part in parts if part.strip()]


def imports(tree: str, prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yields each name that a `use` tree binds, with its path."""
    head, brace, rest = tree.partition("{")
    if brace:
        for branch in split_list(rest.removesuffix("}")):
            yield from imports(branch, prefix + head)
    else:
        path, _, alias = (prefix + tree).partition(" as ")
        path = path.removesuffix("::self")
        yield alias or path.rpartition("::")[2], path


def expand_operations(definition: Item, call: Item) -> Item:
    """Returns the `impl` block that the client's macro `operations!` generates, without the bodies."""
    template = re.search(r"(impl \w+) \{.*(pub async fn \$method.*?) \{", definition.text, re.DOTALL)
    if not template:
        sys.exit(f"cannot expand `{call.head()}`")
    lines = []
    for entry in call.members():
        method, request, _, response = re.split(r": | =>\s+|\(", entry.text.removesuffix(");"), maxsplit=3)
        signature = template[2].replace("$method", method).replace("$request", request)
        lines.append(f"    {signature.replace('$response', response)} {{}}")
    return Item("", "\n".join([template[1] + " {", *lines, "}"]))


@dataclass
class Module:
    items: list[Item]
    # The path of each defined name is absolute, and that of each imported name is as written.
    defined: dict[str, str] = field(default_factory=dict)
    imported: dict[str, str] = field(default_factory=dict)
    exported: list[str] = field(default_factory=list)


class Crate:
    def __init__(self, directory: Path) -> None:
        self.name = re.findall(r'name = "(.*)"', (directory / "Cargo.toml").read_text())[0].replace("-", "_")
        self.modules: dict[str, Module] = {}
        self.load(self.name, split_items((directory / "src/lib.rs").read_text()), directory / "src")
        # The public paths of each definition, shortest first.
        self.public: dict[str, list[str]] = {}
        pending = [(self.name, self.name)]
        for module, prefix in pending:
            for name in self.modules[module].exported:
                target = self.resolve(module, name)
                self.public.setdefault(target, []).append(f"{prefix}::{name}")
                if target in self.modules:
                    pending.append((target, f"{prefix}::{name}"))

    def load(self, path: str, items: list[Item], directory: Path) -> None:
        module = self.modules[path] = Module(items)
        for index, item in enumerate(items):
            names = []
            if use := re.fullmatch(r"(?:pub\S* )?use (.*);", item.text, re.DOTALL):
                module.imported.update(imports(use[1]))
                names = [name for name, _ in imports(use[1])]
            elif definition := DEFINITION.match(item.text):
                name = definition[4]
                module.defined[name], names = f"{path}::{name}", [name]
                if definition[3] == "mod":
                    files = (file for file in (directory / f"{name}.rs", directory / name / "mod.rs") if file.exists())
                    children = split_items(next(files).read_text()) if item.text.endswith(";") else item.members()
                    self.load(f"{path}::{name}", children, directory / name)
            elif re.match(r"(?!macro_rules)\w+! ", item.text):
                items[index] = expand_operations(items[index - 1], item)
            if item.text.startswith("pub "):
                module.exported += names

    def resolve(self, module: str, path: str) -> str:
        """Returns the path of the definition that `path` names inside `module`."""
        first, separator, rest = path.partition("::")
        scope = self.modules[module]
        known = scope.defined | {"crate": self.name, "self": module, "super": module.rpartition("::")[0]}
        if first in known:
            base = known[first]
        elif scope.imported.get(first, first).partition("::")[0] != first:
            base = self.resolve(module, scope.imported[first])
        else:
            base = scope.imported.get(first, first)
        return self.resolve(base, rest) if rest and base in self.modules else base + separator + rest

    def qualify(self, module: str, text: str, owner: str = "") -> str:
        """Replaces each path in a type with one that other crates can use. `owner` replaces `Self`."""

        def public_path(match: re.Match[str]) -> str:
            target = self.resolve(module, match[0])
            prefixes = [known for known in self.public if f"{target}::".startswith(f"{known}::")]
            if not prefixes:
                return owner if target == "Self" else target
            prefix = max(prefixes, key=len)
            return self.public[prefix][0] + target.removeprefix(prefix)

        return re.sub(r"(?<![\w'])[A-Za-z_]\w*(?:::\w+)*", public_path, text)

    def function(self, module: str, item: Item, path: str, owner: str = "") -> str:
        signature = SIGNATURE.fullmatch(item.head())
        if not signature or " where " in item.head():
            sys.exit(f"cannot describe `{item.head()}`")
        is_async, generics, parameters, output = signature.groups("")
        names, declarations = [], []
        for parameter in split_list(parameters):
            name, _, kind = parameter.removeprefix("mut ").partition(": ")
            names.append("this" if name.endswith("self") else name)
            declarations.append(f"{names[-1]}: {self.qualify(module, kind or name.replace('self', 'Self'), owner)}")
        head = f"{is_async}fn f{self.qualify(module, generics)}({', '.join(declarations)})"
        call = f"{path}({', '.join(names)}){'.await' if is_async else ''}"
        output = self.qualify(module, output, owner) or "()"
        # In a `let`, the compiler infers the lifetimes that `self` determines in the original.
        body = f"-> {output} {{ {call} }}" if "impl " in output else f"{{ let _: {output} = {call}; }}"
        return f"const _: () = {{ {head} {body} }};"

    def variant(self, module: str, item: Item, owner: str) -> str:
        name = re.findall(r"\w+", item.text)[0]
        rest = item.text.removeprefix(name).removesuffix(",").strip()
        if rest.startswith("("):
            return f"const _: fn{self.qualify(module, rest, owner)} -> {owner} = {owner}::{name};"
        if rest.startswith("{"):
            fields = dict(part.split(": ", 1) for part in split_list(rest[1:-1]))
            kinds, names = self.qualify(module, ", ".join(fields.values()), owner), ", ".join(fields)
            return f"const _: fn({kinds}) -> {owner} = |{names}| {owner}::{name} {{ {names} }};"
        return f"const _: {owner} = {owner}::{name};"

    def definition(self, module: str, item: Item, kind: str, path: str) -> Iterator[str]:
        if kind == "fn":
            yield self.function(module, item, path)
        elif kind == "const":
            yield f"const _: {self.qualify(module, item.head().partition(': ')[2].partition(' = ')[0])} = {path};"
        elif kind == "type":
            yield f"const _: fn({path}) -> {self.qualify(module, item.head().partition(' = ')[2])} = |it| it;"
        elif kind in ("struct", "enum") and not re.match(r"pub \w+ \w+(<|\(\s*pub )", item.text):
            derives = split_list(", ".join(re.findall(r"derive\((.*?)\)", item.attributes, re.DOTALL)))
            yield bounds(path, ["Send", *(DERIVES.get(name) or self.qualify(module, name) for name in derives)])
            for member in item.members():
                if kind == "enum":
                    yield self.variant(module, member, path)
                elif public := re.fullmatch(r"pub (\w+): (.*)", member.head()):
                    yield f"const _: fn(&{path}) -> &{self.qualify(module, public[2], path)} = |it| &it.{public[1]};"
        elif kind != "mod":
            sys.exit(f"cannot describe `{item.head()}`")

    def implementation(self, module: str, item: Item) -> Iterator[str]:
        trait, _, name = item.head().partition(" ")[2].rpartition(" for ")
        for owner in self.public.get(self.resolve(module, name), [])[:1]:
            if trait and trait != "Drop":
                yield bounds(owner, [self.qualify(module, trait, owner)])
            for member in item.members():
                if (found := DEFINITION.match(member.text)) and found[1] == "pub ":
                    yield self.function(module, member, f"{owner}::{found[4]}", owner)

    def lines(self) -> Iterator[str]:
        yield from sorted(f"use {path} as _;" for paths in self.public.values() for path in paths)
        for module, scope in self.modules.items():
            for item in scope.items:
                if re.match(r"impl\b", item.text):
                    yield from self.implementation(module, item)
                elif (found := DEFINITION.match(item.text)) and (paths := self.public.get(f"{module}::{found[4]}")):
                    yield from self.definition(module, item, found[2] or found[3], paths[0])


def bounds(path: str, traits: list[str]) -> str:
    return f"const _: () = {{ fn f(it: {path}) -> impl {' + '.join(traits)} {{ it }} }};"


if __name__ == "__main__":
    print("\n".join(Crate(Path(sys.argv[1])).lines()))
