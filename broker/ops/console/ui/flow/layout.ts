import type { Flow, FlowEdge, FlowNode } from "../api/data";

export const BOX = { height: 104, minWidth: 176, maxWidth: 260 };
const GAP = { min: 40, max: 130, vertical: 28 };

export interface Box {
  node: FlowNode;
  parent?: FlowNode;
  x: number;
  y: number;
}

/**
 * Lays the graph out as a tree, from left to right: each leaf gets a row, and a parent is centred on its first rows.
 * A node with several parents is placed behind the first one.
 */
export function layout({ nodes, edges }: Flow, available: number) {
  const columns = Math.max(0, ...nodes.map((node) => node.depth)) + 1;
  const clamp = (value: number, min: number, max: number) => Math.floor(Math.max(min, Math.min(value, max)));
  const boxWidth = clamp((available + GAP.min) / columns - GAP.min, BOX.minWidth, BOX.maxWidth);
  const gap = clamp((available - columns * boxWidth) / Math.max(columns - 1, 1), GAP.min, GAP.max);
  const rowHeight = BOX.height + GAP.vertical;

  const byId = new Map(nodes.map((node) => [node.id, node]));
  const boxes = new Map<string, Box>();
  let bottom = 0;

  function place(node: FlowNode, parent?: FlowNode) {
    if (boxes.has(node.id)) return;
    const box = { node, parent, x: node.depth * (boxWidth + gap), y: bottom };
    boxes.set(node.id, box);
    for (const edge of edges) {
      const child = edge.from === node.id && byId.get(edge.to);
      if (child && child.depth > node.depth) place(child, node);
    }
    if (bottom === box.y) bottom += rowHeight;
    box.y += Math.min((bottom - rowHeight - box.y) / 2, 1.5 * rowHeight);
  }
  for (const node of nodes) place(node);

  const curves = edges.flatMap((edge) => {
    const [from, to] = [boxes.get(edge.from), boxes.get(edge.to)];
    if (!from || !to) return [];
    const [x, y1, y2] = [from.x + boxWidth, from.y + BOX.height / 2, to.y + BOX.height / 2];
    return {
      ...edge,
      target: to.node,
      path: `M${x} ${y1}C${x + gap * 0.6} ${y1} ${to.x - gap * 0.6} ${y2} ${to.x} ${y2}`,
    };
  });
  return {
    boxes: [...boxes.values()],
    curves,
    boxWidth,
    width: columns * (boxWidth + gap) - gap,
    height: bottom - GAP.vertical,
  };
}

/** A node with everything upstream and downstream of it. */
export function pathThrough(id: string, edges: FlowEdge[]): Set<string> {
  function reach(near: "from" | "to", far: "from" | "to") {
    const found = new Set([id]);
    for (const current of found) {
      for (const edge of edges) if (edge[near] === current) found.add(edge[far]);
    }
    return found;
  }
  return new Set([...reach("from", "to"), ...reach("to", "from")]);
}
