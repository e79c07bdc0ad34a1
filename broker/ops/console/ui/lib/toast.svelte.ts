export const toast = $state({ text: "" });

let timer: number | undefined;

export function notify(text: string) {
  toast.text = text;
  clearTimeout(timer);
  timer = setTimeout(() => (toast.text = ""), 8000);
}
