<!-- @component Shows text of any size in portions, so that a large value does not freeze the page. -->
<script lang="ts">
  import { count } from "../lib/format";
  import { indent, type Token } from "../lib/json";

  const { text, json = false }: { text: string; json?: boolean } = $props();
  const MAX_HIGHLIGHTED_TOKENS = 4000;
  let limit = $state(32_768);

  const tokens = $derived.by((): Token[] => {
    const portion = text.slice(0, limit);
    if (!json) return [{ text: portion }];
    const all = indent(portion);
    return all.length > MAX_HIGHLIGHTED_TOKENS ? [{ text: all.map((token) => token.text).join("") }] : all;
  });
</script>

<pre>{#each tokens as token, index (index)}<span class={token.kind}>{token.text}</span>{/each}</pre>
{#if text.length > limit}
  <p class="row">
    <small class="grow">Showing {count(limit)} of {count(text.length)} characters</small>
    <button onclick={() => (limit *= 2)}>Show more</button>
  </p>
{/if}

<style>
  pre {
    max-height: 60vh;
    padding: 12px;
    overflow: auto;
    border-radius: 8px;
    background: var(--subtle);
    white-space: pre-wrap;
    word-break: break-all;
  }
  .key {
    color: light-dark(#2a5db0, #8ab8ff);
  }
  .string {
    color: var(--good);
  }
  .literal {
    color: var(--warning);
  }
</style>
