<script lang="ts">
  import { api } from "../api/client";
  import type { NamedRole } from "../api/identity";
  import type { Page } from "../api/objects";
  import Notice from "../components/Notice.svelte";
  import Search from "../components/Search.svelte";
  import { Resource } from "../lib/resource.svelte";
  import { SvelteSet } from "svelte/reactivity";

  const { account, roles = [] }: { account: string; roles?: string[] } = $props();
  const limit = 20;
  let search = $state("");
  const chosen = $derived(new SvelteSet(roles));
  const list = new Resource<Page<NamedRole>>(
    () => api("roles", { account, search, limit }),
    () => 0,
  );
  // The system account lists the roles of all accounts.
  const offered = $derived(list.data?.items.filter((role) => (role.account ?? account) === account) ?? []);
  const names = $derived([...new Set([...roles, ...offered.map(({ name }) => name), ...chosen])]);
</script>

<fieldset class="stack tight">
  <legend>Roles</legend>
  {#if search || (list.data?.total ?? 0) > limit}
    <Search label="Search for more roles" value={search} onsearch={(text) => (search = text)} />
  {/if}
  <div class="row">
    {#each names as name (name)}
      <label class="row">
        <input
          type="checkbox"
          name="roles"
          value={name}
          bind:checked={() => chosen.has(name), (isChosen) => (isChosen ? chosen.add(name) : chosen.delete(name))}
        />
        {name}
      </label>
    {:else}<small>{list.data ? "No roles" : "Loading…"}</small>{/each}
  </div>
  {#if list.error}<Notice>{list.error.message}</Notice>{/if}
</fieldset>

<style>
  div {
    column-gap: 20px;
  }
</style>
