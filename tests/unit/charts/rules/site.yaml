# Every alert once as it fires and once as it stays silent (promtool test rules).
rule_files: [../../../../charts/flobc-site/files/rules/site.yaml]
evaluation_interval: 1m
tests:
- name: SiteDown
  interval: 1m
  input_series:
  - {series: 'up{release="south", job="site"}', values: 0x30 1x30}
  alert_rule_test:
  - eval_time: 4m
    alertname: SiteDown
    exp_alerts: []
  - eval_time: 20m
    alertname: SiteDown
    exp_alerts:
    - exp_labels: {severity: critical, release: south, job: site}
      exp_annotations: {summary: The site south does not answer Prometheus., description: 'A site that
          is down answers no proposal, and its studies lack it.', runbook: flobc docs SiteDown}
  - eval_time: 55m
    alertname: SiteDown
    exp_alerts: []
- name: SiteProblems
  interval: 1m
  input_series:
  - {series: 'flobc_site_problems{release="south", job="site"}', values: 1x30 0x30}
  alert_rule_test:
  - eval_time: 4m
    alertname: SiteProblems
    exp_alerts: []
  - eval_time: 20m
    alertname: SiteProblems
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site}
      exp_annotations: {summary: The site south has problems., description: 'The site''s operator must
          fix something, such as its policy or its access to Kafka.', runbook: flobc docs SiteProblems}
  - eval_time: 55m
    alertname: SiteProblems
    exp_alerts: []
- name: MemberOffline
  interval: 1m
  input_series:
  - {series: 'flobc_site_member_online{release="south", job="site", member="west"}', values: 0x30 1x30}
  alert_rule_test:
  - eval_time: 14m
    alertname: MemberOffline
    exp_alerts: []
  - eval_time: 20m
    alertname: MemberOffline
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site, member: west}
      exp_annotations: {summary: The member west is offline., description: 'A member''s heartbeats do
          not arrive, although this site''s own do.', runbook: flobc docs MemberOffline}
  - eval_time: 55m
    alertname: MemberOffline
    exp_alerts: []
- name: SiteBudgetLow
  interval: 1m
  input_series:
  - {series: 'flobc_site_budget_spent_ratio{release="south", job="site", dataset="patients"}', values: 0.95x30
      0.85x30}
  alert_rule_test:
  - eval_time: 4m
    alertname: SiteBudgetLow
    exp_alerts: []
  - eval_time: 20m
    alertname: SiteBudgetLow
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site, dataset: patients}
      exp_annotations: {summary: The privacy budget of patients is nearly spent., description: The site
          consents to no study that would exceed a data set's budget., runbook: flobc docs SiteBudgetLow}
  - eval_time: 55m
    alertname: SiteBudgetLow
    exp_alerts: []
- name: StudyWaiting
  interval: 1m
  input_series:
  - {series: 'flobc_site_study_condition{release="south", job="site", study="relapse", condition="waiting"}',
    values: 1x30 stale}
  alert_rule_test:
  - eval_time: 14m
    alertname: StudyWaiting
    exp_alerts: []
  - eval_time: 20m
    alertname: StudyWaiting
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site, study: relapse, condition: waiting}
      exp_annotations: {summary: The study relapse waits for the steward., description: A study waits
          for the steward. No answer by its deadline means no., runbook: flobc docs StudyWaiting}
  - eval_time: 55m
    alertname: StudyWaiting
    exp_alerts: []
- name: StudyCheckFailed
  interval: 1m
  input_series:
  - {series: 'flobc_site_study_condition{release="south", job="site", study="relapse", condition="check_failed"}',
    values: 1x1500}
  alert_rule_test:
  - eval_time: 20m
    alertname: StudyCheckFailed
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site, study: relapse, condition: check_failed}
      exp_annotations: {summary: The check of the study relapse has failed., description: A study does
          not fit the site's data or its machine., runbook: flobc docs StudyCheckFailed}
  - eval_time: 25h
    alertname: StudyCheckFailed
    exp_alerts: []
- name: StudyDataChanged
  interval: 1m
  input_series:
  - {series: 'flobc_site_study_condition{release="south", job="site", study="relapse", condition="data_changed"}',
    values: 1x30 stale}
  alert_rule_test:
  - eval_time: 20m
    alertname: StudyDataChanged
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site, study: relapse, condition: data_changed}
      exp_annotations: {summary: The data of the study relapse has changed., description: 'A study waits,
          because its data set is not the one that was approved.', runbook: flobc docs StudyDataChanged}
  - eval_time: 55m
    alertname: StudyDataChanged
    exp_alerts: []
- name: StudyStalled
  interval: 1m
  input_series:
  - {series: 'flobc_site_study_condition{release="south", job="site", study="relapse", condition="stalled"}',
    values: 1x30 stale}
  alert_rule_test:
  - eval_time: 9m
    alertname: StudyStalled
    exp_alerts: []
  - eval_time: 20m
    alertname: StudyStalled
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site, study: relapse, condition: stalled}
      exp_annotations: {summary: The study relapse makes no progress., description: The next block of
          a running study is overdue., runbook: flobc docs StudyStalled}
  - eval_time: 55m
    alertname: StudyStalled
    exp_alerts: []
- name: StudyReportIgnored
  interval: 1m
  input_series:
  - {series: 'flobc_site_study_condition{release="south", job="site", study="relapse", condition="reports_ignored"}',
    values: 1x1500}
  alert_rule_test:
  - eval_time: 20m
    alertname: StudyReportIgnored
    exp_alerts:
    - exp_labels: {severity: warning, release: south, job: site, study: relapse, condition: reports_ignored}
      exp_annotations: {summary: A report of the study relapse was ignored., description: 'A report was
          forged, late or invalid, so the results do not use it.', runbook: flobc docs StudyReportIgnored}
  - eval_time: 25h
    alertname: StudyReportIgnored
    exp_alerts: []
