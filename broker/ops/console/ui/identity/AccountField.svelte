<!-- @component Chooses the account that a form is about, if there is a choice. -->
<script lang="ts">
  import Field from "../components/Field.svelte";
  import { session } from "../lib/session.svelte";
  import { proposedAccount } from "./change.svelte";

  let { value = $bindable(proposedAccount()) }: { value?: string } = $props();
  const options = $derived(session.current?.accounts ?? []);
</script>

{#if options.length > 1}<Field name="account" label="Account" {options} bind:value />
{:else}<input type="hidden" name="account" {value} />{/if}
