<script lang="ts">
  import type { Snippet } from "svelte";

  const { label, onclose, children }: { label: string; onclose: () => void; children: Snippet } = $props();

  function show(dialog: HTMLDialogElement) {
    const opener = document.activeElement;
    dialog.showModal();
    return () => {
      if (opener instanceof HTMLElement) opener.focus();
    };
  }
</script>

<dialog aria-label={label} {onclose} {@attach show}>{@render children()}</dialog>

<style>
  dialog {
    width: 35rem;
    max-height: 86vh;
    margin-top: 7vh;
    padding: 22px;
    border: 1px solid var(--line);
    border-radius: 14px;
    background: var(--surface);
    box-shadow: var(--shadow-high);
    color: var(--text);
    text-align: left;
    white-space: normal;
    overflow-wrap: anywhere;
    &::backdrop {
      background: #0a0f1699;
    }
  }
</style>
