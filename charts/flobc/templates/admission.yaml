{{- if include "flobc.protectedStatefulSets" . -}}
{{- /* A tool that ignores hooks would remove validators that the chain still needs for its quorum. The Job "approve" uses
       the subresource scale, which this policy does not match. Policies have no namespace, so the name contains it. */ -}}
{{- $name := printf "%s-validator.%s" (include "flobc.name" .) ($.Release.Namespace | default "default") -}}
{{- $ids := dict "root" $ "role" "reconfiguration" -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ $.Release.Namespace | quote }}}
    objectSelector:
      matchLabels: {app.kubernetes.io/name: flobc, app.kubernetes.io/instance: {{ $.Release.Name | quote }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets]
  validations:
    - expression: >-
        !oldObject.metadata.?annotations[?'flobc/fixed'].hasValue() ||
        object.metadata.?annotations[?'flobc/fixed'] == oldObject.metadata.?annotations[?'flobc/fixed']
      message: >-
        The values in the annotation flobc/fixed, such as chain.task and chain.seed, are fixed for the life of a chain;
        restore them, or if no chain was created, delete this StatefulSet first.
    - expression: >-
        oldObject.metadata.labels['app.kubernetes.io/component'] != 'validator' ||
        object.spec.replicas >= oldObject.spec.replicas
      message: >-
        Validators must leave the chain before their pods are removed, and the Job {{ include "flobc.name" $ }}-approve does
        both; apply again when it has finished.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name | quote }}
  labels: {{- include "flobc.labels" $ids | nindent 4 }}
spec:
  policyName: {{ $name | quote }}
  validationActions: [Deny]
{{- end }}
