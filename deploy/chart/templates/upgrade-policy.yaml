{{- /*
Denies the StatefulSet controller the deletion of a ready pod while another pod is down; the controller retries. Unlike the hook, this
checks every step of every rollout, including those that Helm did not start.
*/}}
{{- if (.Values.upgradeGuard).admissionPolicy }}
{{- $name := include "mainstem.clusterScopedName" . }}
{{- $metadata := include "mainstem.metadata" (list . $name (dict "clusterScoped" true)) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- $metadata | nindent 2 }}
spec:
  failurePolicy: Fail
  paramKind:
    apiVersion: apps/v1
    kind: StatefulSet
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ quote .Release.Namespace }}
    objectSelector:
      matchLabels:
        {{- include "mainstem.selector" . | nindent 8 }}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        operations: [DELETE]
  matchConditions:
    - name: statefulset-controller
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller'
  variables:
    - name: isReady
      expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
    - name: isScaledAway
      expression: int(oldObject.metadata.labels['apps.kubernetes.io/pod-index']) >= params.spec.replicas
    - name: ready
      expression: params.status.?readyReplicas.orValue(0)
    - name: isDegraded
      expression: variables.ready < params.spec.replicas && 2 * variables.ready > params.spec.replicas
  validations:
    - expression: "!variables.isReady || variables.isScaledAway || !variables.isDegraded"
      message: another broker pod is down, so stopping this one could lose the quorum
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- $metadata | nindent 2 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  paramRef:
    name: {{ include "mainstem.name" . | quote }}
    namespace: {{ quote .Release.Namespace }}
    parameterNotFoundAction: Allow
{{- end }}
