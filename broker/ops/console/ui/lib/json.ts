export interface Token {
  text: string;
  kind?: "key" | "string" | "literal";
}

const TOKEN = /"(?:[^"\\]|\\.)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
const MAX_INDENT = 24;

/** Indents JSON without parsing its values, so numbers keep every digit. The text may be truncated. */
export function indent(json: string): Token[] {
  const words = json.match(TOKEN) ?? [];
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.max(0, Math.min(depth, MAX_INDENT)))}`;
  return words.map((text, index): Token => {
    switch (text) {
      case "{":
      case "[":
        depth++;
        return { text: text + newline() };
      case "}":
      case "]":
        depth--;
        return { text: newline() + text };
      case ",":
        return { text: text + newline() };
      case ":":
        return { text: ": " };
      default:
        return { text, kind: words[index + 1] === ":" ? "key" : text.startsWith('"') ? "string" : "literal" };
    }
  });
}
