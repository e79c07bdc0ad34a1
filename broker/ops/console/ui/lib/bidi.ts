// A bidirectional control character in a name or payload would reorder the text around it, and so disguise it.
const CONTROLS = /[\u202a-\u202e\u2066-\u2069]/g;

export const escaped = (text: string) =>
  text.replace(CONTROLS, (control) => `\\u${control.charCodeAt(0).toString(16)}`);

function reveal(node: Node) {
  if (node instanceof Text && escaped(node.data) !== node.data) node.data = escaped(node.data);
  if (node instanceof HTMLElement && escaped(node.title) !== node.title) node.title = escaped(node.title);
}

function revealAll(node: Node) {
  reveal(node);
  node.childNodes.forEach(revealAll);
}

/** Shows them as escapes in all text and tooltips, before the page is painted. Links, inputs and downloads keep the exact text. */
export function revealBidiControls() {
  new MutationObserver((changes) => {
    for (const { target, addedNodes } of changes) {
      reveal(target);
      addedNodes.forEach(revealAll);
    }
  }).observe(document, { subtree: true, childList: true, characterData: true, attributeFilter: ["title"] });
}
