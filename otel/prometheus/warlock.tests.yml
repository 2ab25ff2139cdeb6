# promtool test rules warlock.tests.yml
rule_files: [warlock.rules.yml]
evaluation_interval: 1m
tests:
  - name: a lease is lost
    interval: 1m
    input_series:
      - series: warlock_lock_lost_total{job="billing", warlock_lock_name="invoices", warlock_lock_mode="write", error_type="taken"}
        values: 0x4 1x20
      - series: warlock_lock_lost_total{job="billing", warlock_lock_name="invoices", warlock_lock_mode="write", error_type="expired"}
        values: 0x25
    alert_rule_test:
      - eval_time: 4m
        alertname: WarlockLeaseLost
      - eval_time: 6m
        alertname: WarlockLeaseLost
        exp_alerts:
          - exp_labels:
              {severity: warning, job: billing, warlock_lock_name: invoices, error_type: taken}
            exp_annotations:
              summary: Lease lost on invoices
              description: >-
                billing lost a lease while holding the lock (taken). Two holders may
                have overlapped.
      - eval_time: 15m
        alertname: WarlockLeaseLost

  - name: waiters make progress, then get stuck
    interval: 1m
    input_series:
      - series: warlock_lock_waiting{job="billing", warlock_lock_name="invoices", warlock_lock_mode="write"}
        values: 2x30
      - series: warlock_lock_wait_duration_seconds_count{job="billing", warlock_lock_name="invoices", warlock_lock_mode="write", warlock_lock_outcome="acquired", warlock_lock_path="queued"}
        values: 0+9x10 90x20
      - series: warlock_lock_waiting{job="billing", warlock_lock_name="reports", warlock_lock_mode="write"}
        values: 2x3 0x30
    alert_rule_test:
      - eval_time: 4m
        alertname: WarlockWaiting
      - eval_time: 10m
        alertname: WarlockWaiting
        exp_alerts:
          - exp_labels:
              {severity: info, job: billing, warlock_lock_name: invoices, warlock_lock_mode: write}
            exp_annotations:
              summary: Waiters on invoices for 5 minutes
              description: >-
                billing has had waiters for 5 minutes and has 2 now.
      - eval_time: 10m
        alertname: WarlockStuck
      - eval_time: 25m
        alertname: WarlockStuck
        exp_alerts:
          - exp_labels: {severity: warning, job: billing, warlock_lock_name: invoices}
            exp_annotations:
              summary: No acquisitions on invoices
              description: >-
                billing has had waiters for 5 minutes, and none acquired a lock.
                A holder may be stuck, or Redis may be down.

  - name: renewals are late
    interval: 1m
    input_series:
      - series: warlock_lock_renewal_late_total{job="billing", warlock_lock_name="invoices", warlock_lock_mode="write"}
        values: 0x4 2x20
      - series: warlock_lock_renewal_late_total{job="billing", warlock_lock_name="invoices", warlock_lock_mode="read"}
        values: 0x4 1x20
      - series: warlock_lock_renewal_late_total{job="billing", warlock_lock_name="reports", warlock_lock_mode="write"}
        values: 3x25
    alert_rule_test:
      - eval_time: 4m
        alertname: WarlockRenewalsLate
      - eval_time: 6m
        alertname: WarlockRenewalsLate
        exp_alerts:
          - exp_labels: {severity: warning, job: billing, warlock_lock_name: invoices}
            exp_annotations:
              summary: Lease nearly lost on invoices
              description: >-
                billing renewed a lease with less than a sixth of the TTL left. Redis
                was slow or unreachable, or the process was paused.
      - eval_time: 15m
        alertname: WarlockRenewalsLate
