"""Turns each export of a release into a line of Rust that compiles only while it stays as it is."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial

from rustdoc import Foreign, Item, Json, Release, is_open, kind_of
from syntax import UNNAMEABLE, Generics, Syntax, angled, qualifiers

# The other automatic traits are unstable, or follow from private fields by accident.
AUTO_TRAITS = {"Send", "Sync"}
UNSTABLE_TRAITS = {"StructuralPartialEq", "TrivialClone"}
TYPES = {"struct", "enum", "union", "type_alias"}


@dataclass(frozen=True)
class Use:
    """One use of an export."""

    name: str
    # The signature, after its name, of the function in whose body the line stands.
    scope: str
    line: str


class Uses:
    """The uses of one release. `spelling` has the path by which each type is written."""

    def __init__(self, release: Release, spelling: dict[Item | Foreign, str]) -> None:
        self.release = release
        self.spelling = spelling

    def path_of(self, crate: str, number: int) -> str | None:
        target = self.release.resolve(crate, number)
        if isinstance(target, Foreign):
            return "?" + "::".join(target.path)
        return self.spelling.get(target) if target else None

    def all(self) -> Iterator[Use]:
        for target, spelling in sorted(self.spelling.items(), key=lambda pair: pair[1]):
            paths = self.release.exports[target].paths()
            kind = self.release.kind(target)
            if isinstance(target, Item) and kind in {*TYPES, "trait"}:
                yield from Owner(self, target, spelling).uses(paths)
            elif isinstance(target, Item) and kind in {"function", "constant", "static"}:
                syntax = Syntax(partial(self.path_of, target.crate))
                for path in paths:
                    module, name = path.rsplit("::", 1)
                    item = self.release.json(target)
                    yield value(syntax, Generics(), path, f"«{module}»::{name}", item)
            else:
                yield from (Use(path, "()", f"use ::{path} as _;") for path in paths)


def scope(generics: Generics, parameters: str) -> str:
    return f"{generics.parameters()}({parameters}){generics.where()}"


def value(syntax: Syntax, outer: Generics, name: str, path: str, item: Json) -> Use:
    """Uses a function, a constant or a static."""
    ((kind, inner),) = item["inner"].items()
    if kind == "function":
        return function(syntax, outer, name, path, inner)
    text = syntax.pointee(inner["type"])
    if text.startswith(f"[{syntax.self_type};"):
        text = f"[{syntax.self_type}]"  # A list of all variants grows with them.
    # A raw pointer, unlike a reference, is not converted by `Deref`.
    return Use(name, scope(outer, ""), f"let _: *const {text} = &{path};")


def signature(syntax: Syntax, inner: Json) -> tuple[Generics, list[str], str]:
    """The generics, parameter types and `-> result` of a function, without a `self`."""
    generics = syntax.generics(inner["generics"])
    parameters = inner["sig"]["inputs"]
    inputs = [syntax.type(node) for _, node in parameters]
    if not inner["sig"]["output"]:
        return generics, inputs, ""
    output = syntax.type(inner["sig"]["output"])
    if parameters and parameters[0][0] == "self" and "borrowed_ref" in parameters[0][1]:
        lifetime = parameters[0][1]["borrowed_ref"]["lifetime"]
        borrowed = replace(syntax, elided=lifetime or "'this").type(inner["sig"]["output"])
        if borrowed != output and lifetime is None:
            inputs[0] = f"&'this {inputs[0][1:]}"
            generics = Generics(("'this",)) + generics
        output = borrowed
    return generics, inputs, f" -> {output}"


def function(syntax: Syntax, outer: Generics, name: str, path: str, inner: Json) -> Use:
    """Takes a pointer to a function. A generic or constant function is called instead."""
    own, inputs, output = signature(syntax, inner)
    generics, header = outer + own, inner["header"]
    types = f"({', '.join(inputs)}){output}"
    is_plain = generics.lifetimes in ((), ("'this",)) and not generics.others and not outer.names
    if is_plain and "impl " not in types and not header["is_const"] and not header["is_async"]:
        binder = "for<'this> " if generics.lifetimes else ""
        return Use(name, "()", f"let _: {binder}{qualifiers(header)}fn{types} = {path};")
    explicit = angled(it for it in own.names if not it.startswith("'"))
    arguments = [f"a{number}" for number in range(len(inputs))]
    call = f"{path}{'::' if explicit else ''}{explicit}({', '.join(arguments)})"
    call = f"unsafe {{ {call} }}" if header["is_unsafe"] else call
    call += ".await" if header["is_async"] else ""
    if UNNAMEABLE in output:
        call, output = f"{call};", ""
    parameters = ", ".join(f"{a}: {it}" for a, it in zip(arguments, inputs, strict=True))
    if UNNAMEABLE in own.parameters() + own.where() or f"impl {UNNAMEABLE}" in parameters:
        # No argument is known to meet this bound, so the function can only be imported.
        return Use(name, "()", f"use ::{name} as _;")
    if UNNAMEABLE in parameters + generics.parameters() + generics.where():
        # No caller can name these parameters, so only the function's own name is used.
        anything = ("|_| any()" if it.startswith("impl") else "any()" for it in inputs)
        line = f"{path}({', '.join(anything)});"
        return Use(name, scope(outer, ""), line)
    prefix = "const " if header["is_const"] else "async " if header["is_async"] else ""
    head = f"{prefix}fn f{generics.parameters()}({parameters}){output}{generics.where()}"
    return Use(name, "()", f"{{ {head} {{ {call} }} }}")


class Owner:
    """A type or a trait, with its members."""

    def __init__(self, uses: Uses, item: Item, path: str) -> None:
        self.release, self.item, self.path = uses.release, item, path
        self.kind = kind_of(self.release.json(item))
        self.inner = self.release.json(item)["inner"][self.kind]
        self.syntax = Syntax(partial(uses.path_of, item.crate))
        self.generics = self.syntax.generics(self.inner["generics"])
        self.arguments = angled(self.generics.names)
        self.type = f"«{path}»{self.arguments}"
        self.syntax = replace(self.syntax, self_type=self.type)
        self.scope = scope(self.generics, f"x: &{self.type}")

    def children(self, ids: list[int | None]) -> list[Json]:
        return self.release.children(self.item, ids)

    def uses(self, paths: list[str]) -> Iterator[Use]:
        if self.kind == "trait":
            yield from (Use(path, "()", f"use ::{path} as _;") for path in paths)
            yield from self.trait()
            return
        if self.kind == "type_alias" and self.generics.others:
            # An alias need not state the bounds of its target, so only another alias can use it.
            head = f"type Alias{self.arguments}"
            yield from (Use(it, "()", f"{{ {head} = ::{it}{self.arguments}; }}") for it in paths)
            return
        for path in paths:
            yield self.alias(path)
        if self.kind == "type_alias":
            target = self.syntax.pointee(self.inner["type"])
            yield Use(f"{self.path} =", self.scope, f"let _: *const {target} = x;")
            return
        yield from self.shape()
        if self.kind == "enum":
            yield from map(self.variant, self.children(self.inner["variants"]))
        else:
            for field in self.children(field_ids(self.inner.get("kind", self.inner))):
                line = f"let _: *const {self.field_type(field)} = &x.{raw(field['name'])};"
                yield Use(f"{self.path}::{field['name']}", self.scope, line)
        for block in self.children(self.inner["impls"]):
            yield from self.implementation(block["inner"]["impl"])

    def alias(self, path: str) -> Use:
        """Shows that a path names this type, and allows what a `type` alias would not."""
        module, name = path.rsplit("::", 1)
        written = f"«{path}»" if path == self.path else f"«{module}»::{name}"
        shape = self.inner["kind"] if self.kind == "struct" else {}
        line = f"let _: *const {written}{self.arguments} = x;"
        is_exhaustive = self.kind == "struct" and not is_open(self.release.json(self.item))
        if is_exhaustive and shape == "unit":
            line = f"let {written} = x;"
        elif is_exhaustive and "tuple" in shape:
            line = f"let {written}(..) = x;"
        elif self.kind == "enum":
            line = f"{line} {{ use {written}::{{}}; }}"
        return Use(path, self.scope, line)

    def shape(self) -> Iterator[Use]:
        """Names every field and variant, with `..` or `_` only where the type is open."""
        item, path = self.release.json(self.item), f"«{self.path}»"
        if self.kind == "struct" and not is_open(item):
            yield Use(self.path, self.scope, f"let {path}{self.pattern(item)} = x;")
        elif self.kind == "enum":
            variants = self.children(self.inner["variants"])
            patterns = [f"{path}::{it['name']}{self.pattern(it)}" for it in variants]
            arms = "".join(f"{it} => {{}} " for it in patterns + ["_"] * is_open(item))
            yield Use(self.path, self.scope, f"match *x {{ {arms}}}")

    def pattern(self, item: Json) -> str:
        """The fields in the pattern of a struct or a variant."""
        shape = item["inner"][kind_of(item)]["kind"]
        if is_open(item):
            return " { .. }"
        if isinstance(shape, str):
            return ""
        fields = self.children(field_ids(shape))
        if "tuple" in shape:
            return f"({', '.join('_' for _ in fields)})"
        return f" {{ {', '.join(raw(it['name']) + ': _' for it in fields)} }}"

    def field_type(self, field: Json) -> str:
        return self.syntax.pointee(field["inner"]["struct_field"])

    def variant(self, variant: Json) -> Use:
        shape = variant["inner"]["variant"]["kind"]
        path = f"«{self.path}»::{variant['name']}"
        fields = self.children(field_ids(shape))
        if shape == "plain":
            line = f"if let {path}{self.pattern(variant)} = x {{}}"
        else:
            names = [raw(f["name"]) if "struct" in shape else f"a{f['name']}" for f in fields]
            pattern = f"({', '.join(names)})"
            if "struct" in shape:
                pattern = f" {{ {', '.join([*names, '..'])} }}"
            elif is_open(variant):
                pattern = f" {{ {''.join(f'{it[1:]}: {it}, ' for it in names)}.. }}"
            pairs = zip(names, fields, strict=True)
            body = "".join(f"let _: *const {self.field_type(f)} = {name}; " for name, f in pairs)
            line = f"if let {path}{pattern} = x {{ {body}}}"
        return Use(f"{self.path}::{variant['name']}", self.scope, line)

    def implementation(self, block: Json) -> Iterator[Use]:
        if block["blanket_impl"] or block["is_negative"]:
            return
        subject = self.syntax.type(block["for"])
        # The lifetimes of an implementation are fixed before a method is called.
        elided = tuple(f"'l{number}" for number in range(subject.count("'_")))
        for lifetime in elided:
            subject = subject.replace("'_", lifetime, 1)
        syntax = replace(self.syntax, self_type=subject)
        generics = Generics(elided, names=elided) + syntax.generics(block["generics"])
        if block["is_synthetic"]:
            # Rustdoc leaves out the bounds that the type itself has.
            generics = self.generics + Generics(predicates=generics.predicates)
        if block["trait"]:
            yield from self.trait_bound(syntax, generics, block)
            return
        for member in self.children(block["items"]):
            owner = subject if subject.endswith("»") else f"<{subject}>"
            name = member["name"]
            use = value(syntax, generics, f"{self.path}::{name}", f"{owner}::{raw(name)}", member)
            joins_fields = use.scope == "()" and not self.arguments
            yield replace(use, scope=self.scope) if joins_fields else use

    def trait_bound(self, syntax: Syntax, generics: Generics, block: Json) -> Iterator[Use]:
        short = block["trait"]["path"].rsplit("::", 1)[-1]
        if short in UNSTABLE_TRAITS or block["is_synthetic"] and short not in AUTO_TRAITS:
            return
        subject, bound = syntax.self_type, syntax.path(block["trait"])
        members = self.children(block["items"])
        bindings = [
            f"{it['name']} = {syntax.type(it['inner']['assoc_type']['type'])}"
            for it in members
            if kind_of(it) == "assoc_type" and not it["inner"]["assoc_type"]["generics"]["params"]
        ]
        bindings = [it for it in bindings if UNNAMEABLE not in it]
        if UNNAMEABLE in subject + bound + generics.parameters() + generics.where():
            return
        name = f"{self.path} as {short}"
        if bound.endswith("»") and not bindings:
            is_own = subject == self.type and generics == self.generics
            around = self.scope if is_own else scope(generics, f"x: &{subject}")
            yield Use(name, around, f"is_{bound}(x);")
            return
        if bindings:
            bound = f"{bound[:-1]}, " if bound.endswith(">") else f"{bound}<"
            bound += f"{', '.join(bindings)}>"
        # A function's result is the one place where a bound with generics must be proved.
        bound = re.sub("&(?!')", "&'static ", bound).replace("'_", "'static")
        head = f"fn f{generics.parameters()}(x: {subject}) -> impl {bound}{generics.where()}"
        yield Use(name, "()", f"{{ {head} {{ x }} }}")

    def trait(self) -> Iterator[Use]:
        """Calls each method, and implements the trait, which a new required item would break."""
        syntax = replace(self.syntax, self_type="This")
        generics = self.generics + Generics(others=(f"This: {self.type}",))
        wrapped = replace(self.syntax, self_type="Self")
        required = []
        for member in self.children(self.inner["items"]):
            name, inner = member["name"], member["inner"][kind_of(member)]
            path = f"<This as {self.type}>::{name}"
            if kind_of(member) == "assoc_type":
                own = wrapped.generics(inner["generics"])
                target = f"{path}{angled(own.names)}{own.where()}"
                required.append(f"type {name}{own.parameters()} = {target};")
                continue
            yield value(syntax, generics, f"{self.path}::{name}", path, member)
            if kind_of(member) == "assoc_const":
                if inner["value"] is None:
                    required.append(f"const {name}: {wrapped.type(inner['type'])} = {path};")
            elif not inner["has_body"]:
                required.append(method_stub(wrapped, name, inner))
        bounds = self.inner["bounds"]
        bounds = [it for it in bounds if not self.syntax.bounds([it]).startswith("«?core::marker")]
        supertraits = self.syntax.bounds(bounds)
        if supertraits:
            generics += Generics(predicates=(f"Own<This>: {supertraits}",))
        head = f"impl{generics.parameters()} {self.type} for Own<This>{generics.where()}"
        head = f"unsafe {head}" if self.inner["is_unsafe"] else head
        line = f"{{ struct Own<This>(This); {head} {{ {' '.join(required)} }} }}"
        blocks = [it["inner"]["impl"] for it in self.children(self.inner["implementations"])]
        # An implementation for all types leaves no room for a caller's.
        if UNNAMEABLE not in line and not any("generic" in block["for"] for block in blocks):
            yield Use(f"{self.path} for a caller's type", "()", line)
        for block in blocks:
            yield from self.implementation(block)


def method_stub(syntax: Syntax, name: str, inner: Json) -> str:
    generics = syntax.generics(inner["generics"])
    parameters = ", ".join(
        f"{'self' if parameter == 'self' else '_'}: {syntax.type(node)}"
        for parameter, node in inner["sig"]["inputs"]
    )
    output = f" -> {syntax.type(inner['sig']['output'])}" if inner["sig"]["output"] else ""
    head = f"{qualifiers(inner['header'])}fn {name}{generics.parameters()}({parameters})"
    return f"{head}{output}{generics.where()} {{ any() }}"


def field_ids(shape: Json) -> list[int | None]:
    """The fields of a struct, a union or a variant."""
    if isinstance(shape, str):
        return []
    if "tuple" in shape:
        return list(shape["tuple"])
    return list((shape.get("plain") or shape.get("struct") or shape)["fields"])


def raw(name: str) -> str:
    return f"r#{name}" if name in {"type", "match", "loop", "move", "ref", "in", "gen"} else name
