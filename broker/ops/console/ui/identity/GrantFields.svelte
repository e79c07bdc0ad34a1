<!-- @component Edits permissions and a quota. Read them with `readGrant`. -->
<script lang="ts">
  import type { Grant } from "../api/identity";
  import QuotaFields from "./QuotaFields.svelte";
  import RuleFields from "./RuleFields.svelte";
  import { SIDES } from "./values";

  /** `isExclusive`: full access leaves no room for rules. */
  const { grant, isExclusive = false }: { grant?: Grant; isExclusive?: boolean } = $props();
  const permissions = $derived(grant?.permissions);
  const granting = SIDES.filter(({ restricts }) => !restricts);
  const restricting = SIDES.filter(({ restricts }) => restricts);
  let isFull = $derived(grant?.full_access ?? false);
</script>

<fieldset class="stack tight">
  <legend>Permissions</legend>
  <label class="row">
    <input type="checkbox" name="full_access" bind:checked={isFull} />
    Full access
  </label>
  {#if !(isFull && isExclusive)}
    {#each granting as side (side.side)}<RuleFields {...side} {permissions} />{/each}
    <small>
      One subject filter per line. A user may do what its own rules or any of its roles allow, unless one of them denies
      it. Configuring, groups and transactional IDs are unrestricted until one of them has an allow list for those.
    </small>
    <details open={permissions?.allow_responses || restricting.some(({ side }) => permissions?.[side])}>
      <summary>More permissions</summary>
      <div class="stack tight">
        <label class="row">
          <input type="checkbox" name="allow_responses" checked={permissions?.allow_responses} />
          Allow one response to each received request
        </label>
        {#each restricting as side (side.side)}<RuleFields {...side} {permissions} />{/each}
      </div>
    </details>
  {/if}
</fieldset>
<QuotaFields quota={grant?.quota} />

<style>
  details label,
  details :global(.fields) {
    margin-block: 6px;
  }
</style>
