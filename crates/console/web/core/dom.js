// Builds and updates the DOM. Strings only ever become text nodes, with their hidden characters escaped, so nothing
// that a client has stored can become markup or reorder the text around it.

import { escapeCharacter, HIDDEN } from "./bytes.js";

/** @typedef {Node | string | number | null | undefined | false} Leaf */
/** @typedef {Leaf | Children} Child */
/** @typedef {{ length: number, [index: number]: Child }} Children */
/** @typedef {(event: any) => unknown} Handler */
/**
 * Attributes and `on…` handlers, or only the class.
 * @typedef {Record<string, string | number | boolean | null | undefined | Handler> | string | null} Attributes
 */

/** @type {WeakMap<EventTarget, Record<string, Handler>>} */
const handlers = new WeakMap();

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} [attributes]
 * @param {Child[]} children
 */
export function h(tag, attributes, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} [attributes]
 * @param {Child[]} children
 */
export function svg(tag, attributes, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Makes the children of `parent` look like `children`. Existing nodes are updated in place, so that a live view keeps
 * its focus, selection and scroll position. An element with `data-key` is reused only for the same key. The new nodes
 * are templates: do not keep references to them.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  reconcile(parent, toNodes(children));
}

/**
 * Replaces the children of `parent`. Unlike `patch`, it inserts the given nodes themselves.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function mount(parent, ...children) {
  parent.replaceChildren(...toNodes(children));
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes | undefined} attributes
 * @param {Child[]} children
 */
function build(element, attributes, children) {
  /** @type {Record<string, Handler>} */
  const listeners = {};
  const entries = Object.entries(typeof attributes === "string" ? { class: attributes } : (attributes ?? {}));
  for (const [name, value] of entries) {
    if (typeof value === "function") listeners[name.slice("on".length)] = value;
    else if (value === null || value === undefined) continue;
    else if (typeof value === "boolean" && !name.startsWith("aria-")) element.toggleAttribute(name, value);
    else element.setAttribute(name, String(value).replace(HIDDEN, escapeCharacter));
  }
  listen(element, listeners);
  for (const node of toNodes(children)) element.append(node);
  return element;
}

/**
 * @param {Element} element
 * @param {Record<string, Handler>} listeners
 */
function listen(element, listeners) {
  handlers.set(element, listeners);
  for (const type of Object.keys(listeners)) element.addEventListener(type, dispatch);
}

/** @param {Event} event */
function dispatch(event) {
  if (event.currentTarget) handlers.get(event.currentTarget)?.[event.type]?.(event);
}

/**
 * An absent child becomes an empty text node, which keeps the positions of its siblings.
 * @param {Child} child
 * @returns {Node[]}
 */
function toNodes(child) {
  if (child instanceof Node) return [child];
  if (child === null || child === undefined || child === false) return [new Text()];
  if (typeof child === "object") return Array.from(child).flatMap(toNodes);
  return [new Text(String(child).replace(HIDDEN, escapeCharacter))];
}

/** @param {Node} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/**
 * @param {Element} parent
 * @param {Node[]} fresh
 */
function reconcile(parent, fresh) {
  const unclaimed = new Set(Array.from(parent.childNodes, keyOf));
  const wanted = new Set(fresh.map(keyOf));
  let old = parent.firstChild;
  const dropOld = () => {
    const next = old?.nextSibling ?? null;
    if (old) unclaimed.delete(keyOf(old));
    old?.remove();
    return next;
  };
  for (const node of fresh) {
    const key = keyOf(node);
    while (old && keyOf(old) !== null && !wanted.has(keyOf(old))) old = dropOld();
    while (old && key !== null && unclaimed.has(key) && keyOf(old) !== key) {
      // A row that moves ahead of the focused one is created again, so that the focused one stays.
      if (keyOf(old) !== null && wanted.has(keyOf(old)) && old.contains(document.activeElement)) break;
      old = dropOld();
    }
    if (old && keyOf(old) === key && old.nodeName === node.nodeName) {
      update(old, node);
      old = old.nextSibling;
    } else {
      if (old && key === null && keyOf(old) === null) old = dropOld();
      parent.insertBefore(node, old);
    }
  }
  while (old) old = dropOld();
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function update(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    // The user opens and closes a `details` element.
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  listen(old, handlers.get(fresh) ?? {});
  reconcile(old, Array.from(fresh.childNodes));
}
