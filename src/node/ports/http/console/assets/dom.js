// Builds and updates the page. Strings only ever become text nodes and attribute values.

/** @import { Content } from "./types" */

const SVG_TAGS = ["svg", "circle", "g", "path", "pattern", "polygon", "polyline", "rect", "text", "title"];
/** Control and formatting characters, which could hide or reorder the text around them. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/**
 * Creates an element.
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {Content[]} content
 * @returns {Element}
 */
export function h(tag, attributes, ...content) {
  const element = SVG_TAGS.includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, visible(String(value)));
  element.append(...nodes(content));
  return element;
}

/**
 * Makes `parent` contain `content`. It changes only what differs, so the focus, the selection and
 * scroll positions survive.
 * @param {Node} parent
 * @param {Content} content
 * @returns {void}
 */
export function show(parent, content) {
  const wanted = nodes(content);
  const present = [...parent.childNodes];
  present.slice(wanted.length).forEach((extra) => extra.remove());
  wanted.forEach((node, at) => {
    const old = present[at];
    if (!old) parent.appendChild(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element && node instanceof Element) update(old, node);
    else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
}

/**
 * Finds an element of index.html.
 * @template {Element} T
 * @param {string} id
 * @param {new () => T} type
 * @returns {T}
 */
export function byId(id, type) {
  const element = document.getElementById(id);
  if (element instanceof type) return element;
  throw new Error(`the page has no ${type.name} with the ID ${id}`);
}

/** @type {(old: Element, wanted: Element) => void} */
function update(old, wanted) {
  // It is the reader who opens and closes a <details> element.
  wanted.toggleAttribute("open", old.hasAttribute("open"));
  for (const name of old.getAttributeNames()) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  show(old, [...wanted.childNodes]);
}

/** @type {(content: Content) => Node[]} */
function nodes(content) {
  if (Array.isArray(content)) return content.flatMap(nodes);
  if (!content) return [];
  return [typeof content === "string" ? document.createTextNode(visible(content)) : content];
}

/** @type {(text: string) => string} */
function visible(text) {
  return text.replace(INVISIBLE, (found) => `\\u{${found.codePointAt(0)?.toString(16)}}`);
}
