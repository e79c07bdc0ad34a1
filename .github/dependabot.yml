version: 2

# The clients under tests/clients are left out: the tests expect the behavior of their pinned versions.
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      compatible:
        update-types: [minor, patch]
        # A new RocksDB also needs a new prebuilt library in .ci/rocksdb.
        exclude-patterns: ["*rocksdb*"]
      rocksdb:
        patterns: ["*rocksdb*"]
    ignore:
      # .config/deny.toml bans later versions.
      - dependency-name: idna_adapter
      # Later versions refuse schemas that the registry has stored.
      - dependency-name: protox-parse

  # The console's bundle is committed: run `make console` on an update's branch.
  - package-ecosystem: npm
    directories: [/broker/ops/console, /.config/javascript]
    schedule:
      interval: monthly
    groups:
      compatible:
        update-types: [minor, patch]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
