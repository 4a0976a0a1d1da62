"""Compares the public API of a release with the current one, from rustdoc's JSON of all their libraries.

An API is reduced to facts, such as the signature of a method or a trait that a type implements. Every fact of the release must
still hold, and nothing may be added to what users can match, construct or implement exhaustively. Re-exports are followed into
the defining crate, which cargo-semver-checks cannot do, and a type that has moved is identified by its released path.

Signatures are compared as text, so a compatible generalization is reported too. `accepted.txt` lists the known differences.
"""

import contextlib
import json
import lzma
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from checks.processes.compat.signatures import Formatter, Json, variant

# Where an item is defined: its kind, and its path including private modules. Unlike an id, it is the same in every crate.
Definition = tuple[str, ...]
# Stable code cannot name these traits.
UNSTABLE_TRAITS = {"core::Freeze", "core::StructuralPartialEq", "core::TrivialClone", "core::UnsafeUnpin"}


class Hidden(Exception):
    """An item of a hidden module, which a release's documentation does not describe. What mentions it is not compared."""


def definition(crate: Json, item: int) -> Definition:
    if (summary := crate["paths"].get(str(item))) is None:
        raise Hidden
    return (summary["kind"], *summary["path"])


@dataclass
class Promise:
    """What the comparison needs of a release's API. It is kept as a fixture, so that the check builds no release."""

    crates: list[str]
    facts: dict[str, str]
    exhaustive: dict[str, set[str]]
    name_at: dict[tuple[str, str], str]

    @staticmethod
    def of(api: "Api") -> "Promise":
        return Promise(list(api.crates), api.facts, api.exhaustive, api.name_at)

    def save(self, file: Path) -> None:
        exhaustive = {name: sorted(members) for name, members in self.exhaustive.items()}
        names = sorted([*key, name] for key, name in self.name_at.items())
        file.write_bytes(lzma.compress(json.dumps([self.crates, self.facts, exhaustive, names], indent=0, sort_keys=True).encode()))

    @staticmethod
    def load(file: Path) -> "Promise":
        crates, facts, exhaustive, names = json.loads(lzma.decompress(file.read_bytes()))
        sets = {name: set(members) for name, members in exhaustive.items()}
        return Promise(crates, facts, sets, {(kind, path): name for kind, path, name in names})


class Api:
    def __init__(self, crates: dict[str, Json], released: Promise | None = None) -> None:
        self.crates = crates
        self.facts: dict[str, str] = {}
        # For each exhaustive type its variants or fields, and for each trait its required items.
        self.exhaustive: dict[str, set[str]] = {}
        self.items = {
            definition(crate, item["id"]): (crate, item)
            for crate in crates.values()
            for key, item in crate["index"].items()
            if item["crate_id"] == 0 and key in crate["paths"]
        }
        self.names: dict[Definition, str] = {}
        paths: dict[Definition, list[str]] = defaultdict(list)
        for name, crate in crates.items():
            self.facts |= {f"{name} feature {feature}": "" for feature in crate["features"]}
            for path, found in self.public_paths(name, definition(crate, crate["root"])):
                paths[self.resolve_alias(found)].append(path)
                if self.is_more_than_a_type(found):
                    self.facts[f"{path} is not a type alias"] = ""
        self.name_at: dict[tuple[str, str], str] = {}
        for found, public in paths.items():
            known = [released.name_at.get((found[0], path)) for path in public] if released else []
            if found[1] in crates:
                self.names[found] = min([*filter(None, known)] or public, key=lambda path: (path.count(":"), len(path), path))
            for path in public:
                self.name_at[found[0], path] = self.name(found)
                self.facts[f"{found[0]} {path}"] = "" if found[0] == "module" else self.name(found)
        for found, name in self.names.items():
            self.add_item(name, *self.items[found])
        for crate in crates.values():
            for item in crate["index"].values():
                if item["crate_id"] == 0 and "impl" in item["inner"]:
                    self.add_impl(crate, item["inner"]["impl"])

    def public_paths(self, path: str, found: Definition) -> Iterator[tuple[str, Definition]]:
        yield path, found
        if found[0] == "module" and found[1] in self.crates:
            for name, child in self.children(found):
                yield from self.public_paths(f"{path}::{name}", child)

    def children(self, parent: Definition) -> Iterator[tuple[str, Definition]]:
        crate, item = self.items[parent]
        _, inner = variant(item["inner"])
        for child in (crate["index"][str(it)] for it in inner["variants" if parent[0] == "enum" else "items"]):
            use = child["inner"].get("use")
            if use is None:
                yield child["name"], definition(crate, child["id"])
            elif use["is_glob"]:
                yield from self.children(definition(crate, use["id"]))
            else:
                with contextlib.suppress(Hidden):
                    yield use["name"], definition(crate, use["id"])

    def resolve_alias(self, found: Definition) -> Definition:
        """An alias that only renames one of our types counts as another path to it."""
        if found[0] != "type_alias" or found not in self.items:
            return found
        crate, item = self.items[found]
        alias = item["inner"]["type_alias"]
        target = alias["type"].get("resolved_path")
        if not target or alias["generics"]["params"] or self.formatter(crate).arguments(target["args"]):
            return found
        renamed = definition(crate, target["id"])
        return self.resolve_alias(renamed) if renamed in self.items else found

    def is_more_than_a_type(self, found: Definition) -> bool:
        """Variants cannot be imported through an alias, and the constructor of a tuple or unit struct cannot be called."""
        if found[0] == "struct" and found in self.items:
            return "plain" not in self.items[found][1]["inner"]["struct"]["kind"]
        return found[0] == "enum"

    def name(self, found: Definition) -> str:
        """The public path. An item of a dependency, or one without a public path, is named without its modules."""
        return self.names.get(found) or f"{'_' if found[1] in self.crates else found[1]}::{found[-1]}"

    def formatter(self, crate: Json) -> Formatter:
        return Formatter(lambda item: self.name(self.resolve_alias(definition(crate, item))))

    def add_item(self, name: str, crate: Json, item: Json, formatter: Formatter | None = None) -> None:
        formatter = formatter or self.formatter(crate)
        kind, it = variant(item["inner"])
        generics = formatter.generics(it["generics"]) if isinstance(it, dict) and "generics" in it else ""
        match kind:
            case "function":
                qualifiers = "async " * it["header"]["is_async"] + "unsafe " * it["header"]["is_unsafe"]
                self.facts[f"{name}()"] = f"{qualifiers}fn{formatter.signature(it['sig'])} {generics}".strip()
                if it["header"]["is_const"]:
                    self.facts[f"{name}() const"] = ""
            case "constant" | "static" | "assoc_const" | "type_alias":
                self.facts[name] = formatter.type(it["type"]) + generics
            case "assoc_type":
                self.facts[name] = (formatter.type(it["type"]) if it["type"] else formatter.bounds(it["bounds"])) + generics
            case "struct_field":
                self.facts[name] = formatter.type(it)
            case "struct" | "variant":
                shape, fields = variant(it["kind"])
                if shape == "tuple":
                    fields = {"fields": [field for field in fields if field is not None], "has_stripped_fields": None in fields}
                members = self.add_members(f"{name}.", crate, fields["fields"] if fields else [], formatter)
                self.facts[name] = generics
                if "non_exhaustive" not in item["attrs"] and not (fields and fields["has_stripped_fields"]):
                    self.facts[f"{name} constructor"] = shape if fields else "unit"
                    self.exhaustive[name] = {member["name"] for member in members}
            case "enum":
                members = self.add_members(f"{name}::", crate, it["variants"], formatter)
                self.facts[name] = generics
                if "non_exhaustive" not in item["attrs"] and not it["has_stripped_variants"]:
                    self.exhaustive[name] = {member["name"] for member in members}
            case "trait":
                members = self.add_members(f"{name}::", crate, it["items"], formatter)
                self.facts[name] = f"{formatter.bounds(it['bounds'])} {generics}".strip()
                self.exhaustive[name] = {member["name"] for member in members if is_required(member)}
                if it["is_dyn_compatible"]:
                    self.facts[f"dyn {name}"] = ""
            case "module" | "macro":
                pass
            case _:
                raise ValueError(f"{name}: unsupported kind of item in rustdoc's JSON: {kind}")

    def add_members(self, prefix: str, crate: Json, ids: list[int], formatter: Formatter) -> list[Json]:
        members = [crate["index"][str(member)] for member in ids]
        for member in members:
            with contextlib.suppress(Hidden):
                self.add_item(prefix + member["name"], crate, member, formatter)
        return members

    def add_impl(self, crate: Json, impl: Json) -> None:
        if impl["blanket_impl"] or impl["is_negative"]:
            return
        formatter = self.formatter(crate)
        formatter = replace(formatter, self_type=formatter.type(impl["for"]))
        generics = formatter.generics(impl["generics"])
        if impl["trait"] is None:
            for member in self.add_members(f"{formatter.self_type}::", crate, impl["items"], formatter):
                self.facts[f"{formatter.self_type}::{member['name']}() impl"] = generics
        elif (trait := formatter.path(impl["trait"])) not in UNSTABLE_TRAITS:
            name = f"impl {trait} for {formatter.self_type}"
            self.facts[name] = generics
            types = [member for member in impl["items"] if "assoc_type" in crate["index"][str(member)]["inner"]]
            self.add_members(f"{name}, type ", crate, types, formatter)


def is_required(trait_item: Json) -> bool:
    kind, it = variant(trait_item["inner"])
    return not it[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]


def removals(released: Promise, current: Api) -> Iterator[str]:
    """The facts that are gone, without those that follow from another one, such as the methods of a removed type."""
    removed = {name: name.removeprefix("module ").removesuffix("()") for name in released.facts if name not in current.facts}
    gone = set(removed.values())
    for name, subject in removed.items():
        paths = (path.split("::") for path in re.findall(r"\w+(?:::\w+)+", name))
        owners = {"::".join(path[:end]) for path in paths for end in range(2, len(path) + 1)} - {subject}
        if not owners & gone and name.rpartition(" ")[0] not in removed:
            yield name


def breaking_changes(released: Promise, current: Api) -> list[str]:
    changes = [f"removed: {name}" for name in removals(released, current)]
    for name, fact in released.facts.items():
        if current.facts.get(name, fact) != fact:
            changes.append(f"changed: {name}: from `{fact}` to `{current.facts[name]}`")
    for name, members in released.exhaustive.items():
        if name in current.exhaustive:
            changes += [f"added to exhaustive {name}: {member}" for member in current.exhaustive[name] - members]
        elif name in current.facts and f"{name} constructor" not in released.facts:
            changes.append(f"no longer exhaustive: {name}")
    return sorted(changes)
