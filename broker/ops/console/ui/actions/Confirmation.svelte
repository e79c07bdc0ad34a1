<!-- @component Keeps its form from being submitted until the name is typed. Typing it is not an edit of the form. -->
<script lang="ts">
  import { escaped } from "../lib/bidi";

  const { name }: { name: string } = $props();
  let typed = $state("");

  // Line breaks and control characters cannot be typed or copied from the page.
  const visible = (text: string) => escaped(text).replace(/[\s\p{C}]/gu, "");
  const problem = $derived(visible(typed) === visible(name) ? "" : "Type the name as it is shown.");
</script>

<label class="stack tight">
  <span>
    Type <strong>{name}</strong>
    to confirm
  </span>
  <input
    bind:value={typed}
    autocomplete="off"
    spellcheck="false"
    oninput={(event) => event.stopPropagation()}
    {@attach (input) => input.setCustomValidity(problem)}
  />
</label>
