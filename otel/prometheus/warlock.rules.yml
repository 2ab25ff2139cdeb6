# Alerts for warlockotel metrics, as named by the OpenTelemetry Prometheus exporter.
# See docs/operations.md for how to respond to each.
groups:
  - name: warlock
    rules:
      - alert: WarlockLeaseLost
        expr: >-
          sum by (job, warlock_lock_name, error_type) (
            increase(warlock_lock_lost_total[5m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: Lease lost on {{ $labels.warlock_lock_name }}
          description: >-
            {{ $labels.job }} lost a lease while holding the lock
            ({{ $labels.error_type }}). Two holders may have overlapped.

      # An always-busy group has waiters at every scrape even if each wait is short.
      # Exclude such groups by name.
      - alert: WarlockWaiting
        expr: >-
          sum by (job, warlock_lock_name, warlock_lock_mode) (warlock_lock_waiting) > 0
        for: 5m
        labels:
          severity: info
        annotations:
          summary: Waiters on {{ $labels.warlock_lock_name }} for 5 minutes
          description: >-
            {{ $labels.job }} has had waiters for 5 minutes and has {{ $value }} now.

      - alert: WarlockStuck
        expr: >-
          sum by (job, warlock_lock_name) (warlock_lock_waiting) > 0
          unless on (job, warlock_lock_name)
          sum by (job, warlock_lock_name) (
            increase(warlock_lock_wait_duration_seconds_count{warlock_lock_outcome="acquired"}[5m])
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: No acquisitions on {{ $labels.warlock_lock_name }}
          description: >-
            {{ $labels.job }} has had waiters for 5 minutes, and none acquired a lock.
            A holder may be stuck, or Redis may be down.

      # A renewal is sent with 2/3 of the TTL left and retried every sixth, so a reply
      # in the last sixth means that three attempts failed or timed out.
      - alert: WarlockRenewalsLate
        expr: >-
          sum by (job, warlock_lock_name) (
            increase(warlock_lock_renewal_late_total[5m])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: Lease nearly lost on {{ $labels.warlock_lock_name }}
          description: >-
            {{ $labels.job }} renewed a lease with less than a sixth of the TTL left.
            Redis was slow or unreachable, or the process was paused.
