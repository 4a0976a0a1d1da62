"""Formats the types and signatures in rustdoc's JSON as Rust-like text, for comparison. An unknown construct is an error."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

Json = Any


def variant(value: Json) -> tuple[str, Json]:
    """The name and content of an enum in rustdoc's JSON."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(items: Iterable[str]) -> str:
    text = ", ".join(items)
    return f"<{text}>" if text else ""


@dataclass
class Formatter:
    # The name of the item with this id. It must not depend on how the source spells the path.
    name: Callable[[int], str]
    self_type: str = "Self"

    def types(self, types: Iterable[Json]) -> str:
        return ", ".join(map(self.type, types))

    def type(self, value: Json) -> str:
        kind, it = variant(value)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return self.self_type if it == "Self" else str(it)
            case "tuple":
                return f"({self.types(it)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                bounds = sorted(self.path(bound["trait"]) for bound in it["traits"])
                return "dyn " + " + ".join(filter(None, [*bounds, it["lifetime"]]))
            case "function_pointer":
                return f"fn{self.signature(it['sig'])}"
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"unsupported type in rustdoc's JSON: {value}")

    def path(self, path: Json) -> str:
        return self.name(path["id"]) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if arguments is None:
            return ""
        kind, it = variant(arguments)
        if kind == "parenthesized":
            return f"({self.types(it['inputs'])}){self.output(it['output'])}"
        constraints = (f"{constraint['name']}={self.argument(constraint['binding'])}" for constraint in it["constraints"])
        return angled([*map(self.argument, it["args"]), *constraints])

    def argument(self, argument: Json) -> str:
        kind, it = variant(argument)
        match kind:
            case "type":
                return self.type(it)
            case "lifetime":
                return str(it)
            case "const" | "constant":
                return str(it["expr"])
            case "equality":
                return self.argument(it)
            case "constraint":
                return self.bounds(it)
        raise ValueError(f"unsupported generic argument in rustdoc's JSON: {argument}")

    def bounds(self, bounds: Json) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def bound(self, bound: Json) -> str:
        kind, it = variant(bound)
        match kind:
            case "trait_bound":
                return "?" * (it["modifier"] == "maybe") + self.path(it["trait"])
            case "outlives":
                return str(it)
            case "use":
                return f"use<{', '.join(variant(captured)[1] for captured in it)}>"
        raise ValueError(f"unsupported bound in rustdoc's JSON: {bound}")

    def generics(self, generics: Json) -> str:
        """The parameters and then all bounds, whether the source has them in place or in a `where` clause."""
        parameters, bounds = [], []
        for parameter in generics["params"]:
            name, (kind, it) = parameter["name"], variant(parameter["kind"])
            # An `impl Trait` argument, which the signature shows.
            if it.get("is_synthetic"):
                continue
            if kind == "type":
                bounds += [f"{name}: {self.bound(bound)}" for bound in it["bounds"]]
                name += f" = {self.type(it['default'])}" if it["default"] else ""
            bounds += [f"{name}: {lifetime}" for lifetime in it.get("outlives", [])]
            parameters.append(f"const {name}: {self.type(it['type'])}" if kind == "const" else name)
        for kind, it in map(variant, generics["where_predicates"]):
            if kind == "lifetime_predicate":
                bounds += [f"{it['lifetime']}: {lifetime}" for lifetime in it["outlives"]]
            else:
                bounds += [f"{self.type(it['type'])}: {self.bound(bound)}" for bound in it["bounds"]]
        return angled(parameters) + (f" where {', '.join(sorted(bounds))}" if bounds else "")

    def output(self, output: Json) -> str:
        return f" -> {self.type(output)}" if output else ""

    def signature(self, signature: Json) -> str:
        inputs = ("self: " * (name == "self") + self.type(kind) for name, kind in signature["inputs"])
        return f"({', '.join(inputs)}){self.output(signature['output'])}"
