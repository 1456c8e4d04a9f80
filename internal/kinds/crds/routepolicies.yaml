# The spec and its access controls preserve unknown fields. If the API server pruned a misspelled
# one, the policy would be accepted and its targets open. The controller closes them instead.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: routepolicies.causeway.io
  labels: {gateway.networking.k8s.io/policy: Inherited}
spec:
  group: causeway.io
  scope: Namespaced
  names:
    kind: RoutePolicy
    listKind: RoutePolicyList
    singular: routepolicy
    plural: routepolicies
    categories: [gateway-api]
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Kind, type: string, jsonPath: '.spec.targetRefs[0].kind'}
    - {name: Target, type: string, jsonPath: '.spec.targetRefs[0].name'}
    - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
    - {name: Reason, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].reason'}
    - {name: Closed, type: string, jsonPath: '.status.conditions[?(@.type=="causeway.io/Closed")].status'}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    - {name: Message, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Accepted")].message'}
    schema:
      openAPIV3Schema:
        description: >-
          A RoutePolicy adds access controls and settings to Gateways, routes, Ingresses and Services.
          The access controls of all policies apply. If one is invalid, or the spec has an unknown field,
          the targets respond with 503. For a setting, the most specific and then the oldest policy wins.
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              targetRefs:
                description: >-
                  The objects in this namespace that the policy applies to. A policy that is only used as
                  an ExtensionRef filter needs none.
                type: array
                maxItems: 16
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  required: [kind, name]
                  properties:
                    group: {type: string, maxLength: 253, description: The default is the kind's group.}
                    kind:
                      type: string
                      enum: [Gateway, ListenerSet, HTTPRoute, GRPCRoute, Ingress, Service, ServiceImport]
                    name: &name {type: string, minLength: 1, maxLength: 253}
                    sectionName:
                      <<: *name
                      description: The name of a listener, of a route's rule, or of a Service's port.
              sourceRanges:
                description: Responds with 403 to clients that are in deny or, if allow is set, not in allow.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                minProperties: 1
                properties:
                  allow: &cidrs
                    description: CIDRs or IP addresses.
                    type: array
                    minItems: 1
                    maxItems: 4096
                    items: {type: string, maxLength: 49, pattern: '^[0-9a-fA-F.:]+(/[0-9]{1,3})?$'}
                  deny: *cidrs
              rateLimits:
                description: Token buckets, which each target has on each node.
                type: array
                maxItems: 8
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  required: [requests]
                  x-kubernetes-validations:
                  - rule: has(self.header) == (has(self.by) && self.by == 'Header')
                    message: header must be set if, and only if, by is Header
                  properties:
                    requests: &count {type: integer, format: int32, minimum: 1}
                    per: &duration
                      description: The period of requests, such as 1m. The default is 1s.
                      type: string
                      maxLength: 28
                      pattern: '^([0-9]{1,5}(h|m|s|ms)){1,4}$'
                    burst:
                      <<: *count
                      description: How many requests may arrive at once. The default is requests.
                    by:
                      description: Counts by client address (the default), by a header's value, or all requests together.
                      type: string
                      enum: [Client, Header, All]
                    header: &header {type: string, minLength: 1, maxLength: 256, pattern: '^[A-Za-z0-9_.-]+$'}
                    exempt: &exempt
                      <<: *cidrs
                      description: The CIDRs or IP addresses of clients that are not limited.
                    status: &rejection
                      description: The status of a rejected request. The default is 429.
                      type: integer
                      minimum: 400
                      maximum: 599
              connectionLimit:
                description: Limits the open connections and the requests in progress of each client address, on each node.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - {rule: has(self.connections) || has(self.requests), message: connections or requests must be set}
                properties:
                  connections: *count
                  requests: *count
                  exempt: *exempt
                  status: *rejection
              clientCertificate:
                description: Requires a client certificate from one of the CAs (mTLS).
                type: object
                x-kubernetes-preserve-unknown-fields: true
                required: [caCertificateRefs]
                properties:
                  caCertificateRefs: &cas
                    description: ConfigMaps or Secrets with PEM certificates in ca.crt, and optionally CRLs in ca.crl.
                    type: array
                    minItems: 1
                    maxItems: 8
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      required: [name]
                      properties:
                        group: {type: string, enum: ['']}
                        kind: {type: string, enum: [ConfigMap, Secret], description: The default is ConfigMap.}
                        name: *name
                        namespace: &namespace
                          description: Another namespace than the policy's needs a ReferenceGrant.
                          type: string
                          minLength: 1
                          maxLength: 63
                  subjectAltNames:
                    description: DNS names and URIs, of which the certificate must have one.
                    type: array
                    minItems: 1
                    maxItems: 64
                    items: &text {type: string, minLength: 1, maxLength: 2048}
                  subject:
                    <<: *text
                    description: An RE2 expression that must occur in the subject's DN.
                  maxDepth: {type: integer, minimum: 0, maximum: 100, description: The most intermediate CAs in a chain.}
                  optional: {type: boolean, description: Admits clients without a certificate.}
              basicAuth:
                description: Requires a user name and password.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                required: [secretRef]
                properties:
                  passPreflights: &passPreflights
                    description: Sends CORS preflights to the backend without credentials.
                    type: boolean
                  secretRef: &ref
                    description: A Secret with an htpasswd file in .htpasswd or auth.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    required: [name]
                    properties: {name: *name, namespace: *namespace}
                  realm: {type: string, maxLength: 256}
                  userHeader:
                    <<: *header
                    description: The request header in which the backend gets the user's name.
                  forwardCredentials: {type: boolean, description: Keeps the Authorization header for the backend.}
              jwt:
                description: Requires a JSON Web Token that one of the providers has signed.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                required: [providers]
                properties:
                  passPreflights: *passPreflights
                  optional: {type: boolean, description: 'Admits requests without a token, but not those with an invalid one.'}
                  providers:
                    type: array
                    minItems: 1
                    maxItems: 8
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      required: [issuer, audiences, jwks]
                      properties:
                        issuer:
                          <<: *text
                          description: The required iss claim.
                        audiences:
                          description: The values of which the aud claim must have one. The value "*" accepts any.
                          type: array
                          minItems: 1
                          maxItems: 16
                          items: *text
                        jwks:
                          description: The provider's public keys.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - rule: '(has(self.url) ? 1 : 0) + (has(self.inline) ? 1 : 0) + (has(self.configMapRef) ? 1 : 0) == 1'
                            message: exactly one of url, inline and configMapRef must be set
                          properties:
                            url: &url
                              description: An http or https URL. A Service of another namespace needs a ReferenceGrant.
                              type: string
                              maxLength: 2048
                              pattern: '^https?://'
                            caCertificateRefs: &serverCAs
                              <<: *cas
                              description: The CAs of an https URL, in ca.crt. By default, public CAs verify the server.
                            inline: {type: string, minLength: 1, maxLength: 65536, description: A JWKS.}
                            configMapRef:
                              <<: *ref
                              description: A ConfigMap with a JWKS in the entry jwks.
                        from:
                          description: Where a request may have the token. The default is the Authorization header, after Bearer.
                          type: array
                          maxItems: 8
                          items:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            x-kubernetes-validations:
                            - rule: '(has(self.header) ? 1 : 0) + (has(self.cookie) ? 1 : 0) + (has(self.query) ? 1 : 0) == 1'
                              message: exactly one of header, cookie and query must be set
                            properties:
                              header: *header
                              prefix: {type: string, maxLength: 256, description: What precedes the token in the header.}
                              cookie: *name
                              query: *name
                        requireClaims:
                          description: For each claim, the values of which it must be or contain one. Other tokens get 403.
                          type: object
                          maxProperties: 16
                          additionalProperties: {type: array, nullable: true, minItems: 1, maxItems: 64, items: *text}
                        claimToHeaders:
                          description: The claims that the backend gets as request headers.
                          type: array
                          maxItems: 16
                          items:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            required: [claim, header]
                            properties: {claim: *name, header: *header}
                        forwardToken: {type: boolean, description: Keeps the token's header for the backend.}
              forwardAuth:
                description: >-
                  Asks the server at a URL about each request, like ingress-nginx's auth-url. 2xx admits
                  the request, and 401 and 403 deny it.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                required: [url]
                properties:
                  url: *url
                  method: {type: string, enum: [GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS]}
                  signInURL:
                    <<: *text
                    description: Where a client is redirected instead of getting 401. It may use variables such as $host.
                  responseHeaders: &headers
                    description: The headers of the server's response that the backend gets.
                    type: array
                    maxItems: 64
                    items: *header
                  caCertificateRefs: *serverCAs
              externalAuth:
                description: Asks a Service about each request, with Envoy's ext_authz protocol.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                required: [protocol, backendRef]
                x-kubernetes-validations:
                - rule: "self.protocol == 'HTTP' ? !has(self.grpc) : !has(self.http)"
                  message: http needs protocol HTTP, and grpc needs protocol GRPC
                properties:
                  protocol: {type: string, enum: [HTTP, GRPC]}
                  backendRef:
                    description: A Service or ServiceImport. A BackendTLSPolicy adds TLS.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    required: [name, port]
                    properties:
                      group: {type: string, maxLength: 253}
                      kind: {type: string, enum: [Service, ServiceImport]}
                      name: *name
                      namespace: *namespace
                      port: {type: integer, minimum: 1, maximum: 65535}
                  http:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      path: {type: string, maxLength: 1024, description: A prefix for the request's path.}
                      allowedHeaders:
                        <<: *headers
                        description: The request headers that the server gets, besides Host and Authorization.
                      allowedResponseHeaders:
                        <<: *headers
                        description: The headers of the server's response that the backend gets. The default is all.
                  grpc:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      allowedHeaders:
                        <<: *headers
                        description: The request headers that the server gets. The default is all.
                      context:
                        description: The check's context_extensions.
                        type: object
                        maxProperties: 32
                        additionalProperties: {type: string, maxLength: 2048}
                  forwardBody:
                    description: Sends the request's body too. A request with more than maxSize bytes gets 413.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      maxSize: {type: integer, minimum: 0, maximum: 65535}
                  timeout:
                    <<: *duration
                    description: How long to wait for the server, such as 2s.
                  failureStatus:
                    <<: *rejection
                    description: The status of requests while the server fails. The default is 403.
              directClients:
                description: >-
                  The pods that may connect to the pods behind an authenticated Service port without
                  authentication, as a scraper does. Each item selects pods as in a NetworkPolicy.
                type: array
                maxItems: 16
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  minProperties: 1
                  properties:
                    podSelector:
                      description: A label selector. Without namespaceSelector, it selects in the policy's namespace.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    namespaceSelector:
                      description: A label selector for the pods' namespaces.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
              directResponse:
                description: Responds in place of the backends, to the requests that the other access controls admit.
                type: object
                x-kubernetes-preserve-unknown-fields: true
                required: [status]
                x-kubernetes-validations: &oneBody
                - {rule: '!has(self.body) || !has(self.bodyFrom)', message: body and bodyFrom cannot both be set}
                properties:
                  status: {type: integer, minimum: 200, maximum: 599}
                  contentType: &contentType
                    description: The default is HTML for a key that ends in .html, and otherwise plain text.
                    type: string
                    maxLength: 256
                  body: &body {type: string, maxLength: 65536}
                  bodyFrom: &bodyFrom
                    description: A ConfigMap's entry of at most 64 KiB.
                    type: object
                    required: [name]
                    properties:
                      name: *name
                      namespace: *namespace
                      key:
                        description: It must end in .html or .body. The default is response.body.
                        type: string
                        maxLength: 253
                        pattern: '\.(html|body)$'
              maxBodySize: &size
                description: The largest request body, such as 10Mi. The lowest limit of all levels applies.
                x-kubernetes-int-or-string: true
                anyOf: [{type: integer}, {type: string}]
                pattern: '^[0-9]{1,9}(k|M|G|Ki|Mi|Gi)?$'
              minTransferRate:
                description: Ends the requests of clients that send or read more slowly.
                type: object
                required: [bytesPerSecond]
                properties:
                  bytesPerSecond:
                    <<: *size
                    description: A size such as 1Ki.
                  gracePeriod:
                    <<: *duration
                    description: How long the proxy waits for a client before it enforces the rate. The default is 10s.
              errorPages:
                description: Replaces the bodies of error responses.
                type: array
                maxItems: 16
                items:
                  type: object
                  required: [statuses]
                  x-kubernetes-validations: *oneBody
                  properties:
                    statuses: {type: array, minItems: 1, maxItems: 200, items: {type: integer, minimum: 400, maximum: 599}}
                    contentType: *contentType
                    body: *body
                    bodyFrom: *bodyFrom
                    includeBackends: {type: boolean, description: "Also replaces the backends' responses, not only the proxy's."}
              hsts:
                description: Sets Strict-Transport-Security on responses over HTTPS.
                type: object
                properties:
                  maxAge:
                    <<: *duration
                    description: The default is 8760h, which is one year. 0s makes browsers forget the host.
                  includeSubDomains: {type: boolean}
                  preload: {type: boolean}
              requestID:
                description: Gives each request a random ID.
                type: object
                properties:
                  header:
                    <<: *header
                    description: The default is X-Request-ID.
                  replace: {type: boolean, description: Ignores an ID that the client sent.}
                  respond: {type: boolean, description: Also returns the ID to the client.}
              compression:
                description: Compresses the responses that the backend has not compressed.
                type: object
                properties:
                  disabled: {type: boolean, description: Turns off the compression of a broader policy.}
                  encodings:
                    description: The preferred one first. The default is zstd and gzip.
                    type: array
                    maxItems: 2
                    items: {type: string, enum: [zstd, gzip]}
                  types:
                    description: Media types, or TYPE/*. The default is the common text formats.
                    type: array
                    maxItems: 64
                    items: *name
                  minSize:
                    <<: *size
                    description: The shortest response to compress. The default is 1Ki.
          status:
            type: object
            properties:
              conditions: &conditions
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status, reason, message, lastTransitionTime]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ['True', 'False', Unknown]}
                    reason: {type: string}
                    message: {type: string}
                    observedGeneration: {type: integer, format: int64}
                    lastTransitionTime: {type: string, format: date-time}
              ancestors:
                description: The outcome for each target, and for each Gateway or Service whose routes use the policy as a filter.
                type: array
                maxItems: 16
                items:
                  type: object
                  required: [ancestorRef, controllerName, conditions]
                  properties:
                    ancestorRef:
                      type: object
                      required: [name]
                      properties:
                        group: {type: string}
                        kind: {type: string}
                        namespace: {type: string}
                        name: {type: string}
                        sectionName: {type: string}
                    controllerName: {type: string}
                    conditions: *conditions
