"""Rewrites a Rust file so that it contains its patched functions and its mutants, each behind a switch of `switch.rs`."""

import re
from collections.abc import Iterator

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

from checks.support.harness import Failed

PARSER = Parser(Language(tree_sitter_rust.language()))
# A line that no switch can turn off, such as a new field. It is added after each copy of the line before it.
ALWAYS = re.compile(rb"(\n.*\n)(.* // always\n)")
CONNECTIVES = ("&&", "||")
ORDERS = ("<", "<=", ">", ">=")
TAKES_PREDICATE = re.compile(r"any|all|filter|find|position|retain|take_while|skip_while|take_if|is_some_and|is_ok_and|is_err_and|is_none_or")
GUARD = re.compile(r"(check|require|verify|ensure|authorize|validate|may)(_\w+)?")


def text(node: Node | None) -> str:
    return node.text.decode() if node and node.text else ""


def part(node: Node, name: str) -> Node:
    child = node.child_by_field_name(name)
    assert child, f"{node.type} has no {name}"
    return child


def outline(node: Node) -> Iterator[Node]:
    """The tokens outside functions' bodies, and each body as one node."""
    if node.type.endswith("comment"):
        return
    if not node.children or is_body(node):
        yield node
    else:
        for child in node.children:
            yield from outline(child)


def is_body(node: Node) -> bool:
    return node.type == "block" and node.parent is not None and node.parent.type == "function_item"


def operator(node: Node) -> str:
    return text(node.child_by_field_name("operator"))


def callee(node: Node | None) -> str:
    """The last name in the path of a called function or method."""
    while node and node.type == "await_expression":
        node = node.children[0]
    return re.split(r"\W", text(part(node, "function")))[-1] if node and node.type == "call_expression" else ""


def is_condition(node: Node) -> bool:
    """Whether syntax alone shows that this is a boolean, and it has no `&&` or `||` at its top."""
    if not node.is_named or node.type.endswith("comment") or operator(node) in CONNECTIVES:
        return False
    if node.type in ("let_condition", "let_chain", "parenthesized_expression", "block") or text(node).startswith("!("):
        return False
    parent = node.parent
    if not parent:
        return False
    if parent.type == "closure_expression" and node == part(parent, "body") and parent.parent and TAKES_PREDICATE.fullmatch(callee(parent.parent.parent)):
        return True
    is_operand = parent.type == "let_chain" or operator(parent) in CONNECTIVES
    return is_operand or node == parent.child_by_field_name("condition") or operator(node) in (*ORDERS, "==", "!=")


def is_exempt(node: Node) -> bool:
    """Tests are not mutated, and constants cannot be. The parser does not see into macro calls."""
    if node.type in ("const_item", "static_item", "const_block", "macro_invocation", "macro_definition"):
        return True
    if node.type == "function_item" and any(child.type == "function_modifiers" and "const" in text(child) for child in node.children):
        return True
    return node.type.endswith("_item") and text(node.prev_named_sibling).startswith(("#[cfg(test)", "#[cfg(all(test"))


class File:
    def __init__(self, path: str, source: bytes) -> None:
        self.path, self.source = path, source
        self.root = PARSER.parse(source).root_node
        self.bodies: dict[Node, dict[str, str]] = {}
        self.additions: list[tuple[bytes, bytes]] = []
        self.mutants: dict[str, str] = {}

    def add_patch(self, name: str, patched: bytes) -> None:
        for anchor, line in ALWAYS.findall(patched):
            self.additions.append((anchor, line))
            patched = patched.replace(line, b"")
        before, after = list(outline(self.root)), list(outline(PARSER.parse(patched).root_node))
        changed = [(old, new) for old, new in zip(before, after) if old.text != new.text]
        if len(before) != len(after) or not all(is_body(old) for old, _ in changed):
            raise Failed(f"it must change the bodies of functions in {self.path}, and nothing else")
        for old, new in changed:
            self.bodies.setdefault(old, {})[name] = text(new)

    def instrumented(self, mutate: bool) -> bytes:
        code = self.render(self.root, mutate).encode()
        for anchor, line in self.additions:
            code = code.replace(anchor, anchor + line)
        return code

    def mutant(self, node: Node, kind: str, at: Node | None = None) -> str:
        row, column = (at or node).end_point
        name = f"{self.path}:{row + 1}:{column + 1}:{kind}"
        self.mutants[name] = " ".join(text(node).split())
        return f'::proof::switch!("{name}")'

    def render(self, node: Node, mutate: bool) -> str:
        mutate = mutate and not is_exempt(node)
        if not node.children or (not mutate and is_body(node)):
            code = text(node)
        else:
            code = (mutate and self.mutate_operator(node)) or self.render_children(node, mutate)
        if mutate and is_condition(node):
            code = f"::proof::force({code}, {self.mutant(node, 'true')}, {self.mutant(node, 'false')})"
        for name, body in self.bodies.get(node, {}).items():
            code = f'{{ if !::proof::on(::proof::switch!("{name}")) {code} else {body} }}'
        return code

    def render_children(self, node: Node, mutate: bool) -> str:
        code, at = "", node.start_byte
        for child in node.children:
            code += self.source[at : child.start_byte].decode() + self.render(child, mutate)
            at = child.end_byte
        return code + self.source[at : node.end_byte].decode()

    def mutate_operator(self, node: Node) -> str | None:
        if (sign := operator(node)) in CONNECTIVES + ORDERS:
            left, right = self.render(part(node, "left"), True), self.render(part(node, "right"), True)
            switch = self.mutant(node, {"&&": "or", "||": "and"}.get(sign, "bound"), part(node, "operator"))
            if sign in ORDERS:
                return f"(match (&({left}), &({right})) {{ (a, b) => ::proof::bound(*a {sign} *b, *a == *b, {switch}) }})"
            return f"({{ let is_or = {'!' if sign == '||' else ''}::proof::on({switch}); if {left} == is_or {{ is_or }} else {{ {right} }} }})"
        if node.type == "call_expression" and (name := callee(node)) in ("any", "all"):
            method, arguments = part(node, "function"), part(node, "arguments").named_children
            if method.type == "field_expression" and len(arguments) == 1:
                switch = self.mutant(node, "all" if name == "any" else "any")
                items, holds = self.render(part(method, "value"), True), self.render(arguments[0], True)
                return f"::proof::quantify(&mut {items}, {holds}, {'!' if name == 'all' else ''}::proof::on({switch}))"
        if node.type == "expression_statement" and (call := node.children[0]).type == "try_expression" and GUARD.fullmatch(callee(call.children[0])):
            return f"if !::proof::on({self.mutant(node, 'dropped')}) {{ {self.render_children(node, True)} }}"
        return None
