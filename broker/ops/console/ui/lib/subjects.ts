// Lists of subjects in forms. A comma that belongs to a subject is written `\,`.

export const SUBJECTS_HINT = "Separate several with spaces or commas.";

const unescaped = (text: string) => text.replaceAll("\\,", ",");

/** Stored subjects or rules as the text of a field. */
export const subjectsText = (subjects?: string[] | null) => (subjects ?? []).join("\n").replaceAll(",", "\\,");

export const readSubjects = (text = ""): string[] => (text.match(/(\\,|[^\s,])+/g) ?? []).map(unescaped);

/** One line of an allow or deny list. It can contain a space, before a queue group. */
export function readRule(line: string): string {
  if (line.replaceAll("\\,", "").includes(","))
    throw new Error(`${line}: put each rule on its own line, or write \\, for a literal comma.`);
  return unescaped(line);
}
