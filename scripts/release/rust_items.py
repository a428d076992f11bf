"""Prints Rust code that compiles only while a crate has all of its present public items, with their types.

    rust_items.py CRATE_DIRECTORY

The code calls each function, constructs and matches each type that allows it, and implements and calls each trait. It
requires that all types are `Send`, and so are the futures of functions without type parameters.

The script reads the source and relies on rustfmt's layout. It fails at a public item that it cannot describe. Of an
item that is re-exported from another crate, it records only the path.
"""

import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn

DERIVES = {
    "Debug": "std::fmt::Debug",
    "Hash": "std::hash::Hash",
    "Deserialize": "serde::de::DeserializeOwned",
    "thiserror::Error": "std::error::Error",
}
DEFINITION = re.compile(
    r"(pub(?:\(\w+\))? )?(?:(?:const |async )?(fn)|(struct|enum|type|trait|const|static|mod)) (\w+)"
)
SIGNATURE = re.compile(r"(?:pub )?(const |async )?fn (\w+)(?:<(.*?)>)?\(((?:[^()]|\([^()]*\))*)\)(?: -> (.*))?")
GENERICS = r"(?:<((?:[^<>]|<[^<>]*>)*)>)?"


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

    def reject(self) -> NoReturn:
        sys.exit(f"cannot describe `{self.head()}`; extend {__file__}")

    def parse(self, pattern: str | re.Pattern[str]) -> tuple[str, ...]:
        """Returns the groups of a pattern that must match the whole head."""
        found = re.fullmatch(pattern, self.head())
        return found.groups("") if found and " where " not in self.head() else self.reject()


def split_items(source: str) -> list[Item]:
    """Splits source code at its lines without indentation, and drops the items that only tests compile."""
    code = re.sub(r"(?m)^\s*//.*\n", "", source)
    items, attributes = [], ""
    for text in re.split(r"\n(?=[\w#])(?!where\b)", code):
        if text.startswith("#"):
            attributes += text
            continue
        if text.strip() and not re.search(r"#\[cfg\((doc)?test\)", attributes):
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
            if "macro_export" in item.attributes:
                item.reject()
            if item.text.startswith("pub "):
                if not names or "*" in names or "#[cfg(" in item.attributes:
                    item.reject()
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
                return re.sub(r"^Self\b", owner, target)
            prefix = max(prefixes, key=len)
            return self.public[prefix][0] + target.removeprefix(prefix)

        # A name before `=` is that of an associated type.
        return re.sub(r"(?<![\w'])(?!\w+ = )[A-Za-z_]\w*(?:::\w+)*", public_path, text)

    def function(self, module: str, item: Item, path: str, owner: str = "", outer: str = "") -> str:
        """Returns a caller of a function. `outer` has the generic parameters of `owner`."""
        modifier, _, generics, parameters, output = item.parse(SIGNATURE)
        generics = angled(outer, self.qualify(module, generics, owner))
        names, declarations = [], []
        for parameter in split_list(parameters):
            name, _, kind = parameter.removeprefix("mut ").partition(": ")
            names.append("this" if name.endswith("self") else name)
            declarations.append(f"{names[-1]}: {self.qualify(module, kind or name.replace('self', 'Self'), owner)}")
        head = f"{modifier}fn f{generics}({', '.join(declarations)})"
        call = f"{path}({', '.join(names)})"
        if modifier == "async ":
            call = f"{call}.await" if re.search(r"[< ]\w", generics) or "impl " in parameters else f"send({call}).await"
        output = self.qualify(module, output, owner) or "()"
        # In a `let`, the compiler infers the lifetimes that `self` determines in the original.
        body = f"-> {output} {{ {call} }}" if "impl " in output else f"{{ let _: {output} = {call}; }}"
        if modifier == "const " and "impl " not in output:
            body = f"{{ let _ = std::mem::ManuallyDrop::<{output}>::new({call}); }}"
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

    def data_type(self, module: str, item: Item, path: str) -> Iterator[str]:
        kind, generics, tuple_fields = item.parse(rf"pub (struct|enum) \w+{GENERICS}(\(.*\))?")
        members = [] if tuple_fields else item.members()
        public = (it.parse(r"pub (\S+): (.*)") for it in members if it.text.startswith("pub "))
        fields = {name: field_type for name, field_type in public}
        if "pub " in tuple_fields or (generics and (fields or kind == "enum")):
            item.reject()
        derives = split_list(", ".join(re.findall(r"derive\((.*?)\)", item.attributes, re.DOTALL)))
        traits = ["Send", *(DERIVES.get(name) or self.qualify(module, name) for name in derives)]
        yield bounds(path + arguments(generics), traits, self.qualify(module, generics))
        for name, field_type in fields.items():
            yield f"const _: fn(&{path}) -> &{self.qualify(module, field_type, path)} = |it| &it.{name};"
        is_exhaustive = "non_exhaustive" not in item.attributes
        if kind == "enum":
            yield from (self.variant(module, member, path) for member in members)
            names = [re.findall(r"\w+", member.text)[0] for member in members]
            patterns = " | ".join(f"{path}::{name} {{ .. }}" for name in names)
            if is_exhaustive:
                yield f"const _: fn({path}) = |it| match it {{ {patterns} => {{}} }};"
        elif is_exhaustive and not tuple_fields and len(fields) == len(members):
            yield f"const _: fn() -> {path} = || {path} {{ {', '.join(f'{name}: any()' for name in fields)} }};"

    def trait(self, module: str, item: Item, path: str) -> Iterator[str]:
        """Yields the callers of a trait, and implementations with and without its provided methods."""
        supertraits = self.qualify(module, item.parse(r"pub trait \w+(?:: (.*))?")[0], "This")
        members, this = item.members(), f"This: {path}"
        yield bounds("This", [supertraits or "Sized"], this)
        for member in members:
            if member.text.startswith("type "):
                name, traits = member.parse(r"type (\w+)(?:: (.*))?")
                yield bounds(f"This::{name}", [self.qualify(module, traits, "This") or "Sized"], this)
            else:
                yield self.function(module, member, f"<This as {path}>::{member.parse(SIGNATURE)[1]}", "This", this)
        is_dispatchable = re.compile(r"(?!.*\b(impl|Self)\b)fn \w+\(&(mut )?self").match
        if not re.search("Clone|Copy|Default|Sized", supertraits) and all(is_dispatchable(it.head()) for it in members):
            yield f"const _: Option<&dyn {path}> = None;"
        yield self.implementer(module, members, path, supertraits)
        if (required := [member for member in members if member.text.endswith(";")]) != members:
            yield self.implementer(module, required, path, supertraits)

    def implementer(self, module: str, members: list[Item], path: str, supertraits: str) -> str:
        """Returns an implementation whose types are all parameters, so that it satisfies only the present bounds."""
        parameters, body = ["This"], []

        def qualify(text: str) -> str:
            return self.qualify(module, text, "Self").replace("Self::", "Its")

        for member in members:
            if member.text.startswith("type "):
                name, _, traits = member.head().removeprefix("type ").partition(": ")
                parameters.append(f"Its{name}: {qualify(traits)}")
                body.append(f"type {name} = Its{name};")
                continue
            modifier, name, generics, inputs, output = member.parse(SIGNATURE)
            declared = (it.partition(": ") for it in split_list(inputs))
            inputs = ", ".join(f"_: {qualify(kind)}" if kind else receiver for receiver, _, kind in declared)
            returned = output = qualify(output) or "()"
            if output.startswith("impl "):
                returned = f"Returned{len(body)}"
                parameters.append(f"{returned}: {output.removeprefix('impl ')}")
            head = f"{modifier}fn {name}{angled(qualify(generics))}({inputs})"
            body.append(f"{head} -> {output} {{ any::<{returned}>() }}")
        names = arguments(", ".join(parameters))
        head = f"impl{angled(*parameters)} {path} for It{names} where Self: {supertraits or 'Sized'}"
        return f"const _: () = {{ struct It{names}({names[1:-1]}); {head} {{ {' '.join(body)} }} }};"

    def definition(self, module: str, item: Item, kind: str, path: str) -> Iterator[str]:
        if kind == "fn":
            yield self.function(module, item, path)
        elif kind == "const":
            yield f"const _: {self.qualify(module, item.head().partition(': ')[2].partition(' = ')[0])} = {path};"
        elif kind == "type":
            (target,) = item.parse(r"pub type \w+ = (.*)")
            yield f"const _: fn({path}) -> {self.qualify(module, target)} = |it| it;"
        elif kind in ("struct", "enum"):
            yield from self.data_type(module, item, path)
        elif kind == "trait":
            yield from self.trait(module, item, path)
        elif kind != "mod":
            item.reject()

    def is_public(self, module: str, text: str) -> bool:
        """Returns whether other crates can name everything that `text` names."""
        targets = (self.resolve(module, path) for path in re.findall(r"\w+(?:::\w+)*", text))
        return all(target in self.public or not target.startswith(f"{self.name}::") for target in targets)

    def implementation(self, module: str, item: Item) -> Iterator[str]:
        if not self.is_public(module, item.head()):
            return
        generics, trait, owner = item.parse(rf"impl{GENERICS} (?:(.*) for )?(.*)")
        generics, owner = self.qualify(module, generics), self.qualify(module, owner)
        trait = self.qualify(module, trait, owner)
        if trait and trait != "Drop":
            yield bounds(owner, [trait], generics)
        for member in item.members():
            if member.text.startswith("type "):
                name, target = member.parse(r"type (\w+) = (.*)")
                head = f"fn f{angled(generics)}(it: <{owner} as {trait}>::{name})"
                yield f"const _: () = {{ {head} -> {self.qualify(module, target, owner)} {{ it }} }};"
            elif member.text.startswith("pub "):
                path = f"{owner.replace('<', '::<', 1)}::{member.parse(SIGNATURE)[1]}"
                yield self.function(module, member, path, owner, generics)

    def lines(self) -> Iterator[str]:
        yield "fn any<T>() -> T { unreachable!() }"
        yield "fn send<T: Send>(it: T) -> T { it }"
        yield from sorted(f"use {path} as _;" for paths in self.public.values() for path in paths)
        for module, scope in self.modules.items():
            for item in scope.items:
                if re.match(r"impl\b", item.text):
                    yield from self.implementation(module, item)
                elif (found := DEFINITION.match(item.text)) and (paths := self.public.get(f"{module}::{found[4]}")):
                    yield from self.definition(module, item, found[2] or found[3], paths[0])


def angled(*lists: str) -> str:
    """Joins lists of generic parameters in angle brackets, with the lifetimes first."""
    parameters = sorted(split_list(", ".join(lists)), key=lambda parameter: not parameter.startswith("'"))
    return f"<{', '.join(parameters)}>" if parameters else ""


def arguments(generics: str) -> str:
    """Returns generic parameters without their bounds, in angle brackets."""
    return angled(*(parameter.partition(":")[0] for parameter in split_list(generics)))


def bounds(path: str, traits: list[str], generics: str = "") -> str:
    return f"const _: () = {{ fn f{angled(generics)}(it: {path}) -> impl {' + '.join(traits)} {{ it }} }};"


if __name__ == "__main__":
    print("\n".join(Crate(Path(sys.argv[1])).lines()))
