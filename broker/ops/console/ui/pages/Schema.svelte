<script lang="ts">
  import { api } from "../api/client";
  import type { SchemaVersion } from "../api/data";
  import Card from "../components/Card.svelte";
  import Code from "../components/Code.svelte";
  import Facts from "../components/Facts.svelte";
  import Filter from "../components/Filter.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import DeleteSchema from "../editing/DeleteSchema.svelte";
  import RegisterSchema from "../editing/RegisterSchema.svelte";
  import SetCompatibility from "../editing/SetCompatibility.svelte";
  import { badge, link } from "../lib/cells";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";

  const { name = "" } = route.params;
  const resource = new Resource<SchemaVersion>(
    () => api("schemas/version", { subject: name, version: route.params.version }),
    () => 0,
  );
</script>

<Loaded {resource}>
  {#snippet content(shown)}
    {const { id, format, compatibility, version, versions, schema, references } = $derived(shown)}
    <Heading title={name} about={[`Schema ${id}`, badge(format, "accent"), badge(compatibility)]}>
      <DeleteSchema subject={name} /><SetCompatibility schema={shown} /><RegisterSchema base={shown} />
    </Heading>
    <Card title="Version {version}">
      {#snippet tools()}
        {#if versions.length > 1}<DeleteSchema subject={name} {version} />{/if}
        <Filter
          param="version"
          label="Version"
          options={{ "": "Latest", ...Object.fromEntries(versions.map((number) => [number, `Version ${number}`])) }}
        />
      {/snippet}
      <div class="padded"><Code text={schema} json={format !== "PROTOBUF"} /></div>
    </Card>
    {#if references.length}
      <Card title="References">
        <Facts
          facts={Object.fromEntries(
            references.map(({ name, subject, version }) => [name, link("schema", subject, { name: subject, version })]),
          )}
        />
      </Card>
    {/if}
  {/snippet}
</Loaded>
