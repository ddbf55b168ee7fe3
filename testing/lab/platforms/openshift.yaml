# Imitates OpenShift: its API group, and the rule that only the SCC `privileged` allows a pod to add capabilities. As on
# OpenShift, the namespace `default` is exempt. SELinux is not imitated.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: securitycontextconstraints.security.openshift.io}
spec:
  group: security.openshift.io
  scope: Cluster
  names: {kind: SecurityContextConstraints, plural: securitycontextconstraints}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: scc}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  validations:
  - expression: >-
      request.namespace == 'default'
      || object.spec.containers.all(c, !c.?securityContext.?capabilities.?add.hasValue())
      || authorizer.serviceAccount(request.namespace, object.spec.?serviceAccountName.orValue('default'))
      .group('security.openshift.io').resource('securitycontextconstraints').namespace(request.namespace)
      .name('privileged').check('use').allowed()
    message: unable to validate against any security context constraint
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: scc}
spec: {policyName: scc, validationActions: [Deny]}
