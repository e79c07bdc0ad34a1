##@ Measure
.PHONY: bench
bench: configure ## run the micro benchmarks
	cargo bench --locked --package mainstem-micro

.PHONY: bench-tier
bench-tier: build nextest $(SEAWEEDFS_DIR)/installed ## measure producing, cold reads and replacing a node with tiered storage against without, with GB (2) per topic
	SEAWEEDFS=$(SEAWEEDFS_DIR)/bin/weed TIER_GB=$(or $(GB),2) \
	    $(RUN_TESTS) $(LONG) $(call module,tier::bench) --run-ignored only

.PHONY: bench-report
bench-report: build clients-python ## measure against other brokers, or against another build with ARGS="--baseline PATH"
	@.ci/need openssl
	$(CLIENTS)/python/venv/bin/python -Bu benches/report/measure.py bin/mainstem --results $(CACHE)/bench-report.json $(ARGS)
