// Changes the page into a new drawing of it. Nodes that stay keep their focus, selection and scroll position.

/** A node stands for the earlier one with its `data-key`, or else with its kind and its position among those. */
function byIdentity(nodes) {
  const counts = new Map();
  return new Map(nodes.map((node) => {
    const kind = `${node.nodeName} ${node.dataset?.key ?? ""}`;
    counts.set(kind, (counts.get(kind) ?? 0) + 1);
    return [`${counts.get(kind)} ${kind}`, node];
  }));
}

function patchNode(node, wanted) {
  if (node instanceof Text) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return node;
  }
  for (const name of node.getAttributeNames()) if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) === value) continue;
    // The content security policy forbids setting this attribute directly.
    if (name === "style") node.style.cssText = value;
    else node.setAttribute(name, value);
  }
  patchChildren(node, [...wanted.childNodes]);
  return node;
}

const isInUse = (node) => node.contains(document.activeElement) || getSelection().containsNode(node, true);

export function patchChildren(parent, wanted) {
  const earlier = byIdentity([...parent.childNodes]);
  const children = [...byIdentity(wanted)].map(([key, node]) => (earlier.has(key) ? patchNode(earlier.get(key), node) : node));
  const staying = new Set(children);
  for (const node of earlier.values()) if (!staying.has(node)) node.remove();
  let next = parent.firstChild;
  for (const child of children) {
    // Moving a node resets it, so the others move around a node that is in use.
    if (child === next || (child.parentNode === parent && isInUse(child) && next && !isBefore(child, next))) next = child.nextSibling;
    else parent.insertBefore(child, next);
  }
}

const isBefore = (one, other) => Boolean(one.compareDocumentPosition(other) & Node.DOCUMENT_POSITION_FOLLOWING);
