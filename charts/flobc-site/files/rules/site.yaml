groups:
  - name: flobc-site
    rules:
      - alert: SiteDown
        # A restart or an upgrade takes less.
        expr: up{job="site", release!=""} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The site {{ $labels.release }} does not answer Prometheus."
          description: "A site that is down answers no proposal, and its studies lack it."
          runbook: flobc docs SiteDown
      - alert: SiteProblems
        # A short Kafka outage ends by itself.
        expr: flobc_site_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The site {{ $labels.release }} has problems."
          description: "The site's operator must fix something, such as its policy or its access to Kafka."
          runbook: flobc docs SiteProblems
      - alert: MemberOffline
        # Another organisation may restart its machine without notice.
        expr: flobc_site_member_online == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The member {{ $labels.member }} is offline."
          description: "A member's heartbeats do not arrive, although this site's own do."
          runbook: flobc docs MemberOffline
      - alert: SiteBudgetLow
        # A tenth is too little for most studies. A cancelled study returns what it has reserved.
        expr: flobc_site_budget_spent_ratio > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The privacy budget of {{ $labels.dataset }} is nearly spent."
          description: "The site consents to no study that would exceed a data set's budget."
          runbook: flobc docs SiteBudgetLow
      - alert: StudyWaiting
        # A steward who expects the study has answered by then.
        expr: flobc_site_study_condition{condition="waiting"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The study {{ $labels.study }} waits for the steward."
          description: "A study waits for the steward. No answer by its deadline means no."
          runbook: flobc docs StudyWaiting
      - alert: StudyCheckFailed
        # The site keeps the findings of a study that it has declined, so this ends after a day.
        expr: >-
          flobc_site_study_condition{condition="check_failed"} unless on (namespace, release, study)
          last_over_time(flobc_site_study_condition{condition="check_failed"}[7d] offset 1d)
        labels: {severity: warning}
        annotations:
          summary: "The check of the study {{ $labels.study }} has failed."
          description: "A study does not fit the site's data or its machine."
          runbook: flobc docs StudyCheckFailed
      - alert: StudyDataChanged
        expr: flobc_site_study_condition{condition="data_changed"}
        labels: {severity: warning}
        annotations:
          summary: "The data of the study {{ $labels.study }} has changed."
          description: "A study waits, because its data set is not the one that was approved."
          runbook: flobc docs StudyDataChanged
      - alert: StudyStalled
        # The condition already allows for two rounds. This adds the restart of a validator's site.
        expr: flobc_site_study_condition{condition="stalled"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The study {{ $labels.study }} makes no progress."
          description: "The next block of a running study is overdue."
          runbook: flobc docs StudyStalled
      - alert: StudyReportIgnored
        # The board keeps a report forever, so this ends after a day.
        expr: >-
          flobc_site_study_condition{condition="reports_ignored"} unless on (namespace, release, study)
          last_over_time(flobc_site_study_condition{condition="reports_ignored"}[7d] offset 1d)
        labels: {severity: warning}
        annotations:
          summary: "A report of the study {{ $labels.study }} was ignored."
          description: "A report was forged, late or invalid, so the results do not use it."
          runbook: flobc docs StudyReportIgnored
