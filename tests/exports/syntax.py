"""Writes rustdoc's types, bounds and generics as Rust source.

A path is written as `«path»`, so that the consumer can replace it by a short name.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from rustdoc import Json

# Stands for a type that has no public path. Inference fills it in where Rust allows that.
UNNAMEABLE = "‹›"


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Syntax:
    """The scope in which a type is written."""

    path_of: Callable[[int], str | None]
    self_type: str = "Self"
    # The lifetime that an elided one stands for.
    elided: str | None = None

    def lifetime(self, name: str | None) -> str | None:
        return self.elided or name if name in (None, "'_") else name

    def type(self, node: Json) -> str:
        if node == "infer":
            return "_"
        ((kind, it),) = node.items()
        match kind:
            case "primitive":
                return "!" if it == "never" else str(it)
            case "generic":
                return self.self_type if it == "Self" else str(it)
            case "resolved_path":
                return self.path(it)
            case "tuple":
                return f"({', '.join(map(self.type, it))}{',' if len(it) == 1 else ''})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = self.lifetime(it["lifetime"])
                prefix = (f"{lifetime} " if lifetime else "") + ("mut " if it["is_mutable"] else "")
                return f"&{prefix}{self.pointee(it['type'])}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.pointee(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                parts = [self.binder(t) + self.path(t["trait"]) for t in it["traits"]]
                outlives = [str(self.lifetime(it["lifetime"]))] if it["lifetime"] else []
                return "dyn " + " + ".join(parts + outlives)
            case "function_pointer":
                inputs = [node for _, node in it["sig"]["inputs"]]
                call = self.call(inputs, it["sig"]["output"])
                return f"{self.binder(it)}{qualifiers(it['header'])}fn{call}"
            case "qualified_path":
                owner = self.type(it["self_type"])
                if it["trait"] and (it["trait"]["path"] or "«" in owner):
                    owner = f"<{owner} as {self.path(it['trait'])}>"
                return f"{owner}::{it['name']}{self.arguments(it['args'])}"
        raise SystemExit(f"unknown kind of type: {kind}")

    def pointee(self, node: Json) -> str:
        text = self.type(node)
        return f"({text})" if text.startswith(("dyn ", "impl ")) and " + " in text else text

    def path(self, node: Json) -> str:
        path = self.path_of(node["id"])
        return f"«{path}»{self.arguments(node['args'])}" if path else UNNAMEABLE

    def call(self, inputs: list[Json], output: Json) -> str:
        """The parameters of a function type, which are a new scope for elided lifetimes."""
        inner = replace(self, elided=None)
        result = f" -> {inner.pointee(output)}" if output else ""
        return f"({', '.join(map(inner.type, inputs))}){result}"

    def arguments(self, node: Json) -> str:
        if not node:
            return ""
        if call := node.get("parenthesized"):
            return self.call(call["inputs"], call["output"])
        parts = [self.argument(it) for it in node["angle_bracketed"]["args"]]
        for it in node["angle_bracketed"]["constraints"]:
            if "equality" in it["binding"]:
                parts.append(f"{it['name']} = {self.argument(it['binding']['equality'])}")
            else:
                parts.append(f"{it['name']}: {self.bounds(it['binding']['constraint'])}")
        return angled(parts)

    def argument(self, node: Json) -> str:
        if "lifetime" in node:
            return str(self.lifetime(node["lifetime"]))
        if "type" in node:
            return self.type(node["type"])
        # Rustdoc does not evaluate a named constant here.
        value = str(node["const"]["expr"])
        return value if value.isdigit() or len(value) == 1 else UNNAMEABLE

    def binder(self, node: Json) -> str:
        names = angled(it["name"] for it in node["generic_params"])
        return f"for{names} " if names else ""

    def bounds(self, nodes: list[Json]) -> str:
        parts = []
        for node in nodes:
            if bound := node.get("trait_bound"):
                maybe = "?" if bound["modifier"] == "maybe" else ""
                parts.append(self.binder(bound) + maybe + self.path(bound["trait"]))
            elif "outlives" in node:
                parts.append(str(self.lifetime(node["outlives"])))
            else:
                captured = (self.lifetime(next(iter(it.values()))) for it in node["use"])
                parts.append(f"use<{', '.join(map(str, captured))}>")
        return " + ".join(parts)

    def generics(self, node: Json) -> "Generics":
        lifetimes, others, names, predicates = [], [], [], []
        for parameter in node["params"]:
            name = parameter["name"]
            ((kind, it),) = parameter["kind"].items()
            if kind == "lifetime":
                lifetimes.append(bounded(name, " + ".join(it["outlives"])))
            elif kind == "const":
                others.append(f"const {name}: {self.type(it['type'])}")
            elif it["is_synthetic"]:
                continue
            else:
                others.append(bounded(name, self.bounds(it["bounds"])))
            names.append(name)
        for predicate in node["where_predicates"]:
            if it := predicate.get("bound_predicate"):
                subject = self.binder(it) + self.type(it["type"])
                predicates.append(f"{subject}: {self.bounds(it['bounds'])}")
            elif it := predicate.get("lifetime_predicate"):
                predicates.append(f"{it['lifetime']}: {' + '.join(it['outlives'])}")
        return Generics(tuple(lifetimes), tuple(others), tuple(names), tuple(predicates))


def bounded(name: str, bounds: str) -> str:
    return f"{name}: {bounds}" if bounds else name


def qualifiers(header: Json) -> str:
    text = "unsafe " if header["is_unsafe"] else ""
    if header["abi"] != "Rust":
        text += 'extern "C-unwind" ' if header["abi"]["C"]["unwind"] else 'extern "C" '
    return text


@dataclass(frozen=True)
class Generics:
    lifetimes: tuple[str, ...] = ()
    others: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def __add__(self, inner: "Generics") -> "Generics":
        return Generics(
            self.lifetimes + inner.lifetimes,
            self.others + inner.others,
            self.names + inner.names,
            self.predicates + inner.predicates,
        )

    def parameters(self) -> str:
        return angled(self.lifetimes + self.others)

    def where(self) -> str:
        return f" where {', '.join(self.predicates)}" if self.predicates else ""
