<script lang="ts">
  import { onDestroy } from "svelte";

  const { label, value = "", onsearch }: { label: string; value?: string; onsearch: (text: string) => void } = $props();
  let timer: number | undefined;

  function debounce(text: string) {
    clearTimeout(timer);
    timer = setTimeout(onsearch, 200, text);
  }
  onDestroy(() => clearTimeout(timer));
</script>

<input
  type="search"
  size="30"
  aria-label={label}
  placeholder={label}
  {value}
  oninput={(event) => debounce(event.currentTarget.value)}
/>
