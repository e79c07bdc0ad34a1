<!-- @component Finds pages and objects by name. -->
<script lang="ts">
  import { api, get } from "../api/client";
  import type { Page } from "../api/objects";
  import Dialog from "../components/Dialog.svelte";
  import Icon from "../components/Icon.svelte";
  import type { IconName } from "../components/icons";
  import { href } from "../lib/route.svelte";
  import { SECTIONS } from "./pages";

  interface Result {
    label: string;
    kind: string;
    icon: IconName;
    href: string;
  }

  const { onclose }: { onclose: () => void } = $props();
  const KINDS = ["stream", "topic", "queue", "exchange", "bucket"] as const;
  let text = $state("");
  let objects = $state.raw<Result[]>([]);
  let active = $state(0);

  const pages = $derived(SECTIONS.filter(({ label }) => label.toLowerCase().includes(text.toLowerCase())));
  const flow = $derived<Result>({
    label: text,
    kind: "flow",
    icon: "flow",
    href: href("flow", { kind: text.includes("/") ? "mqtt" : "subject", name: text }),
  });
  const results = $derived<Result[]>([
    ...pages.map((page) => ({ ...page, kind: "page", href: href(page.id) })),
    ...objects,
    ...(text ? [flow] : []),
  ]);

  async function find(kind: (typeof KINDS)[number], search: string): Promise<Result[]> {
    const { items } = await get<Page<{ name: string; kind?: string }>>(api(`${kind}s`, { search, limit: 4 }));
    return items.map((item) => ({
      label: item.name,
      kind,
      icon: kind,
      href: href(kind, { name: item.name, kind: item.kind }),
    }));
  }

  $effect(() => {
    const search = text;
    objects = [];
    active = 0;
    if (!search) return;
    const timer = setTimeout(async () => {
      const found = await Promise.all(KINDS.map((kind) => find(kind, search).catch(() => [])));
      if (search === text) objects = found.flat();
    }, 200);
    return () => clearTimeout(timer);
  });

  function onkeydown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
    if (step === undefined || event.isComposing) return;
    event.preventDefault();
    active = (active + step + results.length) % results.length;
    const option = document.getElementById(`result-${active}`);
    if (step) option?.scrollIntoView({ block: "nearest" });
    else option?.click();
  }
</script>

<Dialog label="Go to" {onclose}>
  <div class="stack">
    <input
      role="combobox"
      aria-label="Go to"
      aria-expanded="true"
      aria-controls="results"
      aria-activedescendant="result-{active}"
      placeholder="Page, stream, topic, queue or subject"
      bind:value={text}
      {onkeydown}
    />
    <div id="results" role="listbox">
      {#each results as { label, kind, icon, href }, index (href)}
        <a id="result-{index}" class="row" role="option" aria-selected={index === active} {href} onclick={onclose}>
          <Icon name={icon} />
          <span class="grow clip">{label}</span>
          <small>{kind}</small>
        </a>
      {/each}
    </div>
    <small>
      On any page: <kbd>/</kbd>
      search ·
      <kbd>j</kbd>
      <kbd>k</kbd>
      next and previous row ·
      <kbd>Enter</kbd>
      open
    </small>
  </div>
</Dialog>

<style>
  a {
    padding: 7px 10px;
    border-radius: 7px;
    color: inherit;
    text-decoration: none;
    &:hover {
      background: var(--subtle);
    }
    &[aria-selected="true"] {
      background: var(--accent-soft);
    }
  }
</style>
