<!-- @component Deletes one version of a subject, or else the subject. -->
<script lang="ts">
  import Action from "../actions/Action.svelte";
  import Confirmation from "../actions/Confirmation.svelte";
  import { api, remove } from "../api/client";
  import Notice from "../components/Notice.svelte";
  import { navigate, setParams } from "../lib/route.svelte";
  import Editing from "./Editing.svelte";

  const { subject, version }: { subject: string; version?: number } = $props();
  let permanent = $state(false);

  async function run() {
    const result = `Deleted ${version ? `version ${version} of` : "subject"} ${subject}`;
    await remove(api(version ? "schemas/version" : "schemas/subject", { subject, version, permanent }));
    if (version) setParams({ version: undefined });
    else navigate("schemas");
    return result;
  }
</script>

<Editing>
  <Action
    label={version ? "Delete version" : "Delete"}
    title={version ? `Delete version ${version}?` : "Delete this subject?"}
    needs="administrator"
    variant="danger"
    {run}
    onopen={() => (permanent = false)}
  >
    <p class="muted">
      This removes {version ? "the version from its subject" : "the subject with all its versions"}. Consumers can still
      fetch a deleted schema by its ID, unless you erase it.
    </p>
    <label class="row"><input type="checkbox" bind:checked={permanent} />Erase permanently</label>
    {#if permanent}<Notice>
        Stored records that use an erased schema can no longer be decoded. It cannot be undone.
      </Notice>{/if}
    <Confirmation name={subject} />
  </Action>
</Editing>
