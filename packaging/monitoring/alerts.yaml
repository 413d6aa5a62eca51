# Alert rules for Prometheus. They expect the --metrics-port of routers, servers and nodes in jobs whose
# names begin with "kvasir".
groups:
  - name: kvasir
    rules:
      - alert: KvasirProcessDown
        expr: up{job=~"kvasir.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} does not answer. Read its log."}
      - alert: KvasirNoServer
        # The second part is for a router whose list is empty. That is normal only for a server whose models all sleep.
        expr: >-
          max by (job, instance) (kvasir_route_engine_up) == 0
          or
          count by (job, instance) (kvasir_route_retries_total)
          unless on (job, instance) (kvasir_route_engine_up or kvasir_model_loaded)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "No server answers the router {{ $labels.instance }}."}
      - alert: KvasirRequestsFail
        # Probes and the polls of open chat pages do not count.
        expr: >-
          sum by (job) (rate(kvasir_route_replies_total{status=~"5..", route!~"(/v1)?/(health|ready|metrics|requests|servers|page/.*)"}[5m]))
          / sum by (job) (rate(kvasir_route_replies_total{route!~"(/v1)?/(health|ready|metrics|requests|servers|page/.*)"}[5m])) > 0.05
          or
          sum by (job) (rate(kvasir_api_replies_total{status=~"5..", route!~"(/v1)?/(health|ready|metrics|requests|servers|page/.*)"}[5m]))
          / sum by (job) (rate(kvasir_api_replies_total{route!~"(/v1)?/(health|ready|metrics|requests|servers|page/.*)"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "More than 5 % of the requests fail. The log says why."}
      - alert: KvasirQueueFull
        expr: rate(kvasir_engine_requests_refused_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} refuses requests because its queue is full. Add servers."}
      - alert: KvasirSlowFirstToken
        expr: histogram_quantile(0.9, sum by (job, le) (rate(kvasir_api_first_token_seconds_bucket[10m]))) > 30
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The 90th percentile of time to first token (TTFT) is above 30 s."}
      - alert: KvasirSlowStreams
        # 0.2 s is 5 tokens/s. Set it to the decode speed that your users need.
        expr: rate(kvasir_api_token_gap_seconds_sum[10m]) / rate(kvasir_api_token_gap_seconds_count[10m]) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Answers on {{ $labels.instance }} decode slowly. Unless a batch job runs, set --min-speed and add servers."}
      - alert: KvasirKvMemoryShort
        expr: rate(kvasir_engine_preemptions_total[10m]) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} often preempts sequences. Give it more --kv-memory."}
      - alert: KvasirModelRestarts
        expr: increase(kvasir_model_starts_total[30m]) > 10
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} keeps reloading {{ $labels.model }}. Its log says whether it crashes or is swapped out."}
      - alert: KvasirStoreDown
        expr: kvasir_store_up == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot use a store. Its GET /health says why."}
      - alert: KvasirClearWaits
        expr: kvasir_store_pending_clears > 0 or kvasir_route_missed_clears > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "KV that a client has cleared is still kept behind {{ $labels.instance }}."}
      - alert: KvasirNodeDiskFails
        expr: kvasir_node_disk_up == 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The node {{ $labels.instance }} keeps new KV only in memory. Read its log."}
      - alert: KvasirCopiesLack
        expr: kvasir_node_underreplicated_blocks > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "Data on the node {{ $labels.instance }} lacks a copy. See kvasir cluster status."}
      - alert: KvasirResponsesFail
        expr: avg_over_time(kvasir_responses_up[5m]) < 0.7
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot store, read or erase some responses. Its GET /health says why."}
      - alert: KvasirResponsesDisplaced
        expr: increase(kvasir_responses_displaced_total[1h]) > 0 or increase(kvasir_responses_dropped_tombstones_total[1h]) > 0
        labels: {severity: warning}
        annotations: {summary: "The quota for stored responses on {{ $labels.instance }} is full, so conversations end early."}
      - alert: KvasirCertificateExpires
        expr: (kvasir_http_certificate_expiry_timestamp_seconds or kvasir_node_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The certificate of {{ $labels.instance }} expires within 14 days."}
      - alert: KvasirSecretFileWrong
        expr: kvasir_files_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot use a file with keys, passwords, certificates or a named prompt. Its log says why."}
