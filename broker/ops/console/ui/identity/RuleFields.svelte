<!-- @component The allow and deny lists of one side of the permissions. -->
<script lang="ts">
  import type { Permissions } from "../api/identity";
  import Field from "../components/Field.svelte";
  import { subjectsText } from "../lib/subjects";
  import type { SIDES } from "./values";

  const {
    side,
    label,
    restricts,
    example,
    permissions,
  }: (typeof SIDES)[number] & { permissions?: Permissions | null } = $props();
  const rules = $derived(permissions?.[side]);
  let isListed = $derived(!restricts || !!rules?.allow);
</script>

{#if restricts}
  <label class="row">
    <input type="checkbox" bind:checked={isListed} />
    {label}: allow only what is listed
  </label>
{/if}
<div class="fields">
  <Field
    name="{side}.allow"
    label="{label}: allow"
    value={subjectsText(rules?.allow)}
    placeholder={isListed ? `Nothing. For example, ${example}` : "Everything"}
    disabled={!isListed}
    multiline
  />
  <Field name="{side}.deny" label="{label}: deny" value={subjectsText(rules?.deny)} multiline />
</div>
