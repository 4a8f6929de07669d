{{- include "flobc.check" . -}}
