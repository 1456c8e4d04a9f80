apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: peerings.causeway.io
spec:
  group: causeway.io
  scope: Cluster
  names: {kind: Peering, listKind: PeeringList, singular: peering, plural: peerings}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
    - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
    - {name: ID, type: integer, jsonPath: .status.clusterID}
    - {name: Path, type: string, jsonPath: .status.path}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    - {name: Checked, type: date, jsonPath: .status.lastCheckTime}
    - {name: Endpoints, type: string, priority: 1, jsonPath: .spec.endpoints}
    - {name: Introducer, type: string, priority: 1, jsonPath: .spec.introduced.by}
    - {name: Message, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Ready")].message'}
    schema:
      openAPIV3Schema:
        description: >-
          A Peering connects this cluster with the cluster that has the Peering's name. That cluster
          needs a Peering for this one, with the same secret. Deleting either disconnects them.
        type: object
        required: [spec]
        properties:
          metadata:
            type: object
            properties:
              name: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
          spec:
            type: object
            # A pruned typo of export would export everything. The controller rejects it instead.
            x-kubernetes-preserve-unknown-fields: true
            anyOf: [{required: [secretRef]}, {required: [introduced]}]
            properties:
              endpoints:
                description: IPs or host names of the other cluster's nodes, each HOST or HOST:PORT. The default port is 7958.
                type: array
                maxItems: 8
                items: {type: string, maxLength: 260, pattern: '^[][A-Za-z0-9_.:-]+$'}
              transitEndpoints:
                description: >-
                  The other cluster's transit port, each HOST or HOST:PORT. The default port is 7970. Without
                  this and endpoints, the other cluster must dial this one.
                type: array
                maxItems: 8
                items: {type: string, maxLength: 260, pattern: '^[][A-Za-z0-9_.:-]+$'}
              path:
                description: >-
                  Forces a path. By default, the first of direct, public and transit that works is used.
                  Editing it moves both clusters to the new path without disconnecting them.
                type: string
                enum: [auto, direct, public, transit, transit-udp, transit-tcp]
              via:
                description: >-
                  Connects through this hub, a transit peer of both clusters, in place of any endpoints. Both
                  Peerings need it. To change it, delete the Peering and create it again.
                type: string
                maxLength: 63
                pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
              relay:
                description: >-
                  Lets the other cluster use this one as a hub, to reach the other peers that have it. The
                  default is the setting transit.hub.
                type: boolean
              allowNodeAddressChange:
                description: >-
                  Lets an edit of path move connected clusters to or from the direct path. That ends open
                  connections between a node's own address and the other cluster's pods.
                type: boolean
              export:
                description: >-
                  The namespaces that the other cluster may see and reach. The default is all, and [] means
                  none. Editing it does not disconnect the clusters.
                type: array
                maxItems: 256
                items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
              import:
                description: >-
                  The namespaces in which the other cluster's Services, backends, names and shared policies
                  count. The default is spec.export. [] means none, and ["*"] all.
                type: array
                maxItems: 256
                items: {type: string, maxLength: 63, pattern: '^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$'}
              labels:
                description: >-
                  The other cluster's labels. causeway.io/only-clusters uses only these, and never the labels
                  that a cluster announces.
                type: object
                maxProperties: 16
                additionalProperties: {type: string, pattern: '^[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'}
              podIPs:
                description: >-
                  The addresses of the other cluster's pods, if either cluster is routed by address. By default
                  a new connection uses real IPs where it can, and an existing one does not change.
                type: string
                enum: [Real, Alias]
              introduce:
                description: Introduces the other cluster and the other peers that have this field to each other.
                type: boolean
              acceptIntroductions:
                description: Creates a Peering for each cluster that the other cluster introduces.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                properties:
                  clusters:
                    description: Selects new clusters by the labels that the introducer gives them. The default is all.
                    type: string
                    minLength: 1
                    maxLength: 1024
                  labels:
                    description: The keys of the labels that the introducer may assign. The default is none.
                    type: array
                    maxItems: 16
                    items: {type: string}
                  export:
                    description: spec.export of the introduced Peerings. The default is that of this one.
                    type: array
                    maxItems: 256
                    items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                  import:
                    description: spec.import of the introduced Peerings. The default is that of this one.
                    type: array
                    maxItems: 256
                    items: {type: string, maxLength: 63, pattern: '^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$'}
              introduced:
                description: Set by the controller, in place of secretRef. It updates the spec until somebody else edits it.
                type: object
                required: [by, sealedSecret, checksum]
                properties:
                  by: {type: string, description: The introducer.}
                  sealedSecret: {type: string, format: byte, maxLength: 256, description: "The shared secret, encrypted under this cluster's CA key."}
                  checksum: {type: string, description: Of the spec as the controller wrote it.}
              replaceCA:
                description: >-
                  Lets a rebuilt cluster with a new CA replace the one that has this CA, once that no longer
                  responds. Copy it from status.peerCA. It has no effect after the replacement.
                type: string
                pattern: '^[0-9a-f]{64}$'
              secretRef:
                description: A Secret in Causeway's namespace. Its key sharedSecret holds at least 32 random characters.
                type: object
                required: [name]
                properties:
                  name: {type: string, maxLength: 253, pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'}
          status:
            type: object
            default:
              observedGeneration: -1
              conditions:
              - type: Ready
                status: Unknown
                reason: Pending
                message: Waiting for Causeway's controller. An installation with shared credentials must migrate to per-node credentials.
                lastTransitionTime: "1970-01-01T00:00:00Z"
            properties:
              observedGeneration: {type: integer, format: int64}
              clusterID: {type: integer, description: "The other cluster's ID, while it is connected."}
              path: {type: string, description: "How the clusters reach each other, while they are connected."}
              peerCA: {type: string, description: "The SHA-256 of the other cluster's pinned CA, while it is connected."}
              lastCheckTime:
                description: When a controller last confirmed this status. It does so about once a minute.
                type: string
                format: date-time
              conditions:
                description: >-
                  Accepted is true if the spec and the Secret are valid, Connected if the clusters trust
                  each other, and Ready if the connection also works.
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status, reason, message, lastTransitionTime]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    reason: {type: string}
                    message: {type: string}
                    observedGeneration: {type: integer, format: int64}
                    lastTransitionTime: {type: string, format: date-time}
