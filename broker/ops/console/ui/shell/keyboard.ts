/** Single-key shortcuts: `/` focuses the page's first input; `j` and `k` move between rows. */
export function handleShortcut(event: KeyboardEvent) {
  const target = event.target as Element;
  if (event.ctrlKey || event.metaKey || event.altKey || target.closest("input, textarea, select, dialog")) return;
  if (event.key === "/") {
    event.preventDefault();
    document.querySelector<HTMLElement>("main input")?.focus();
  } else if (event.key === "j" || event.key === "k") {
    const control = (row?: Element) => row?.querySelector<HTMLElement>("a, button:enabled");
    const rows = [...document.querySelectorAll("main [data-row]")].filter(control);
    const current = rows.findIndex((row) => row.contains(target));
    control(rows[current + (event.key === "j" ? 1 : -1)])?.focus();
  }
}
