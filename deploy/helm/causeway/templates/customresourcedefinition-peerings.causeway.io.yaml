{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: peerings.causeway.io
spec:
  group: causeway.io
  names:
    kind: Peering
    listKind: PeeringList
    plural: peerings
    singular: peering
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .status.clusterID
      name: ID
      type: integer
    - jsonPath: .status.path
      name: Path
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.lastCheckTime
      name: Checked
      type: date
    - jsonPath: .spec.endpoints
      name: Endpoints
      priority: 1
      type: string
    - jsonPath: .spec.introduced.by
      name: Introducer
      priority: 1
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1
    schema:
      openAPIV3Schema:
        description: A Peering connects this cluster with the cluster that has the
          Peering's name. That cluster needs a Peering for this one, with the same
          secret. Deleting either disconnects them.
        properties:
          metadata:
            properties:
              name:
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
            type: object
          spec:
            anyOf:
            - required:
              - secretRef
            - required:
              - introduced
            properties:
              acceptIntroductions:
                description: Creates a Peering for each cluster that the other cluster
                  introduces.
                properties:
                  clusters:
                    description: Selects new clusters by the labels that the introducer
                      gives them. The default is all.
                    maxLength: 1024
                    minLength: 1
                    type: string
                  export:
                    description: spec.export of the introduced Peerings. The default
                      is that of this one.
                    items:
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    maxItems: 256
                    type: array
                  import:
                    description: spec.import of the introduced Peerings. The default
                      is that of this one.
                    items:
                      maxLength: 63
                      pattern: ^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$
                      type: string
                    maxItems: 256
                    type: array
                  labels:
                    description: The keys of the labels that the introducer may assign.
                      The default is none.
                    items:
                      type: string
                    maxItems: 16
                    type: array
                type: object
                x-kubernetes-preserve-unknown-fields: true
              allowNodeAddressChange:
                description: Lets an edit of path move connected clusters to or from
                  the direct path. That ends open connections between a node's own
                  address and the other cluster's pods.
                type: boolean
              endpoints:
                description: IPs or host names of the other cluster's nodes, each
                  HOST or HOST:PORT. The default port is 7958.
                items:
                  maxLength: 260
                  pattern: ^[][A-Za-z0-9_.:-]+$
                  type: string
                maxItems: 8
                type: array
              export:
                description: The namespaces that the other cluster may see and reach.
                  The default is all, and [] means none. Editing it does not disconnect
                  the clusters.
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  type: string
                maxItems: 256
                type: array
              import:
                description: The namespaces in which the other cluster's Services,
                  backends, names and shared policies count. The default is spec.export.
                  [] means none, and ["*"] all.
                items:
                  maxLength: 63
                  pattern: ^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$
                  type: string
                maxItems: 256
                type: array
              introduce:
                description: Introduces the other cluster and the other peers that
                  have this field to each other.
                type: boolean
              introduced:
                description: Set by the controller, in place of secretRef. It updates
                  the spec until somebody else edits it.
                properties:
                  by:
                    description: The introducer.
                    type: string
                  checksum:
                    description: Of the spec as the controller wrote it.
                    type: string
                  sealedSecret:
                    description: The shared secret, encrypted under this cluster's
                      CA key.
                    format: byte
                    maxLength: 256
                    type: string
                required:
                - by
                - sealedSecret
                - checksum
                type: object
              labels:
                additionalProperties:
                  pattern: ^[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$
                  type: string
                description: The other cluster's labels. causeway.io/only-clusters
                  uses only these, and never the labels that a cluster announces.
                maxProperties: 16
                type: object
              path:
                description: Forces a path. By default, the first of direct, public
                  and transit that works is used. Editing it moves both clusters to
                  the new path without disconnecting them.
                enum:
                - auto
                - direct
                - public
                - transit
                - transit-udp
                - transit-tcp
                type: string
              podIPs:
                description: The addresses of the other cluster's pods, if either
                  cluster is routed by address. By default a new connection uses real
                  IPs where it can, and an existing one does not change.
                enum:
                - Real
                - Alias
                type: string
              relay:
                description: Lets the other cluster use this one as a hub, to reach
                  the other peers that have it. The default is the setting transit.hub.
                type: boolean
              replaceCA:
                description: Lets a rebuilt cluster with a new CA replace the one
                  that has this CA, once that no longer responds. Copy it from status.peerCA.
                  It has no effect after the replacement.
                pattern: ^[0-9a-f]{64}$
                type: string
              secretRef:
                description: A Secret in Causeway's namespace. Its key sharedSecret
                  holds at least 32 random characters.
                properties:
                  name:
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
              transitEndpoints:
                description: The other cluster's transit port, each HOST or HOST:PORT.
                  The default port is 7970. Without this and endpoints, the other
                  cluster must dial this one.
                items:
                  maxLength: 260
                  pattern: ^[][A-Za-z0-9_.:-]+$
                  type: string
                maxItems: 8
                type: array
              via:
                description: Connects through this hub, a transit peer of both clusters,
                  in place of any endpoints. Both Peerings need it. To change it,
                  delete the Peering and create it again.
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
            type: object
            x-kubernetes-preserve-unknown-fields: true
          status:
            default:
              conditions:
              - lastTransitionTime: "1970-01-01T00:00:00Z"
                message: Waiting for Causeway's controller. An installation with shared
                  credentials must migrate to per-node credentials.
                reason: Pending
                status: Unknown
                type: Ready
              observedGeneration: -1
            properties:
              clusterID:
                description: The other cluster's ID, while it is connected.
                type: integer
              conditions:
                description: Accepted is true if the spec and the Secret are valid,
                  Connected if the clusters trust each other, and Ready if the connection
                  also works.
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      type: string
                    observedGeneration:
                      format: int64
                      type: integer
                    reason:
                      type: string
                    status:
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      type: string
                  required:
                  - type
                  - status
                  - reason
                  - message
                  - lastTransitionTime
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              lastCheckTime:
                description: When a controller last confirmed this status. It does
                  so about once a minute.
                format: date-time
                type: string
              observedGeneration:
                format: int64
                type: integer
              path:
                description: How the clusters reach each other, while they are connected.
                type: string
              peerCA:
                description: The SHA-256 of the other cluster's pinned CA, while it
                  is connected.
                type: string
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
