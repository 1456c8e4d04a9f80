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
    gateway.networking.k8s.io/policy: Inherited
  name: routepolicies.causeway.io
spec:
  group: causeway.io
  names:
    categories:
    - gateway-api
    kind: RoutePolicy
    listKind: RoutePolicyList
    plural: routepolicies
    singular: routepolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.targetRefs[0].kind
      name: Kind
      type: string
    - jsonPath: .spec.targetRefs[0].name
      name: Target
      type: string
    - jsonPath: .status.conditions[?(@.type=="Accepted")].status
      name: Accepted
      type: string
    - jsonPath: .status.conditions[?(@.type=="Accepted")].reason
      name: Reason
      type: string
    - jsonPath: .status.conditions[?(@.type=="causeway.io/Closed")].status
      name: Closed
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.conditions[?(@.type=="Accepted")].message
      name: Message
      priority: 1
      type: string
    name: v1
    schema:
      openAPIV3Schema:
        description: A RoutePolicy adds access controls and settings to Gateways,
          routes, Ingresses and Services. The access controls of all policies apply.
          If one is invalid, or the spec has an unknown field, the targets respond
          with 503. For a setting, the most specific and then the oldest policy wins.
        properties:
          spec:
            properties:
              basicAuth:
                description: Requires a user name and password.
                properties:
                  forwardCredentials:
                    description: Keeps the Authorization header for the backend.
                    type: boolean
                  passPreflights:
                    description: Sends CORS preflights to the backend without credentials.
                    type: boolean
                  realm:
                    maxLength: 256
                    type: string
                  secretRef:
                    description: A Secret with an htpasswd file in .htpasswd or auth.
                    properties:
                      name:
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: Another namespace than the policy's needs a ReferenceGrant.
                        maxLength: 63
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  userHeader:
                    description: The request header in which the backend gets the
                      user's name.
                    maxLength: 256
                    minLength: 1
                    pattern: ^[A-Za-z0-9_.-]+$
                    type: string
                required:
                - secretRef
                type: object
                x-kubernetes-preserve-unknown-fields: true
              clientCertificate:
                description: Requires a client certificate from one of the CAs (mTLS).
                properties:
                  caCertificateRefs:
                    description: ConfigMaps or Secrets with PEM certificates in ca.crt,
                      and optionally CRLs in ca.crl.
                    items:
                      properties:
                        group:
                          enum:
                          - ""
                          type: string
                        kind:
                          description: The default is ConfigMap.
                          enum:
                          - ConfigMap
                          - Secret
                          type: string
                        name:
                          maxLength: 253
                          minLength: 1
                          type: string
                        namespace:
                          description: Another namespace than the policy's needs a
                            ReferenceGrant.
                          maxLength: 63
                          minLength: 1
                          type: string
                      required:
                      - name
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 8
                    minItems: 1
                    type: array
                  maxDepth:
                    description: The most intermediate CAs in a chain.
                    maximum: 100
                    minimum: 0
                    type: integer
                  optional:
                    description: Admits clients without a certificate.
                    type: boolean
                  subject:
                    description: An RE2 expression that must occur in the subject's
                      DN.
                    maxLength: 2048
                    minLength: 1
                    type: string
                  subjectAltNames:
                    description: DNS names and URIs, of which the certificate must
                      have one.
                    items:
                      maxLength: 2048
                      minLength: 1
                      type: string
                    maxItems: 64
                    minItems: 1
                    type: array
                required:
                - caCertificateRefs
                type: object
                x-kubernetes-preserve-unknown-fields: true
              compression:
                description: Compresses the responses that the backend has not compressed.
                properties:
                  disabled:
                    description: Turns off the compression of a broader policy.
                    type: boolean
                  encodings:
                    description: The preferred one first. The default is zstd and
                      gzip.
                    items:
                      enum:
                      - zstd
                      - gzip
                      type: string
                    maxItems: 2
                    type: array
                  minSize:
                    anyOf:
                    - type: integer
                    - type: string
                    description: The shortest response to compress. The default is
                      1Ki.
                    pattern: ^[0-9]{1,9}(k|M|G|Ki|Mi|Gi)?$
                    x-kubernetes-int-or-string: true
                  types:
                    description: Media types, or TYPE/*. The default is the common
                      text formats.
                    items:
                      maxLength: 253
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                type: object
              connectionLimit:
                description: Limits the open connections and the requests in progress
                  of each client address, on each node.
                properties:
                  connections:
                    format: int32
                    minimum: 1
                    type: integer
                  exempt:
                    description: The CIDRs or IP addresses of clients that are not
                      limited.
                    items:
                      maxLength: 49
                      pattern: ^[0-9a-fA-F.:]+(/[0-9]{1,3})?$
                      type: string
                    maxItems: 4096
                    minItems: 1
                    type: array
                  requests:
                    format: int32
                    minimum: 1
                    type: integer
                  status:
                    description: The status of a rejected request. The default is
                      429.
                    maximum: 599
                    minimum: 400
                    type: integer
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: connections or requests must be set
                  rule: has(self.connections) || has(self.requests)
              directClients:
                description: The pods that may connect to the pods behind an authenticated
                  Service port without authentication, as a scraper does. Each item
                  selects pods as in a NetworkPolicy.
                items:
                  minProperties: 1
                  properties:
                    namespaceSelector:
                      description: A label selector for the pods' namespaces.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    podSelector:
                      description: A label selector. Without namespaceSelector, it
                        selects in the policy's namespace.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 16
                type: array
              directResponse:
                description: Responds in place of the backends, to the requests that
                  the other access controls admit.
                properties:
                  body:
                    maxLength: 65536
                    type: string
                  bodyFrom:
                    description: A ConfigMap's entry of at most 64 KiB.
                    properties:
                      key:
                        description: It must end in .html or .body. The default is
                          response.body.
                        maxLength: 253
                        pattern: \.(html|body)$
                        type: string
                      name:
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: Another namespace than the policy's needs a ReferenceGrant.
                        maxLength: 63
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  contentType:
                    description: The default is HTML for a key that ends in .html,
                      and otherwise plain text.
                    maxLength: 256
                    type: string
                  status:
                    maximum: 599
                    minimum: 200
                    type: integer
                required:
                - status
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: body and bodyFrom cannot both be set
                  rule: '!has(self.body) || !has(self.bodyFrom)'
              errorPages:
                description: Replaces the bodies of error responses.
                items:
                  properties:
                    body:
                      maxLength: 65536
                      type: string
                    bodyFrom:
                      description: A ConfigMap's entry of at most 64 KiB.
                      properties:
                        key:
                          description: It must end in .html or .body. The default
                            is response.body.
                          maxLength: 253
                          pattern: \.(html|body)$
                          type: string
                        name:
                          maxLength: 253
                          minLength: 1
                          type: string
                        namespace:
                          description: Another namespace than the policy's needs a
                            ReferenceGrant.
                          maxLength: 63
                          minLength: 1
                          type: string
                      required:
                      - name
                      type: object
                    contentType:
                      description: The default is HTML for a key that ends in .html,
                        and otherwise plain text.
                      maxLength: 256
                      type: string
                    includeBackends:
                      description: Also replaces the backends' responses, not only
                        the proxy's.
                      type: boolean
                    statuses:
                      items:
                        maximum: 599
                        minimum: 400
                        type: integer
                      maxItems: 200
                      minItems: 1
                      type: array
                  required:
                  - statuses
                  type: object
                  x-kubernetes-validations:
                  - message: body and bodyFrom cannot both be set
                    rule: '!has(self.body) || !has(self.bodyFrom)'
                maxItems: 16
                type: array
              externalAuth:
                description: Asks a Service about each request, with Envoy's ext_authz
                  protocol.
                properties:
                  backendRef:
                    description: A Service or ServiceImport. A BackendTLSPolicy adds
                      TLS.
                    properties:
                      group:
                        maxLength: 253
                        type: string
                      kind:
                        enum:
                        - Service
                        - ServiceImport
                        type: string
                      name:
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: Another namespace than the policy's needs a ReferenceGrant.
                        maxLength: 63
                        minLength: 1
                        type: string
                      port:
                        maximum: 65535
                        minimum: 1
                        type: integer
                    required:
                    - name
                    - port
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  failureStatus:
                    description: The status of requests while the server fails. The
                      default is 403.
                    maximum: 599
                    minimum: 400
                    type: integer
                  forwardBody:
                    description: Sends the request's body too. A request with more
                      than maxSize bytes gets 413.
                    properties:
                      maxSize:
                        maximum: 65535
                        minimum: 0
                        type: integer
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  grpc:
                    properties:
                      allowedHeaders:
                        description: The request headers that the server gets. The
                          default is all.
                        items:
                          maxLength: 256
                          minLength: 1
                          pattern: ^[A-Za-z0-9_.-]+$
                          type: string
                        maxItems: 64
                        type: array
                      context:
                        additionalProperties:
                          maxLength: 2048
                          type: string
                        description: The check's context_extensions.
                        maxProperties: 32
                        type: object
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  http:
                    properties:
                      allowedHeaders:
                        description: The request headers that the server gets, besides
                          Host and Authorization.
                        items:
                          maxLength: 256
                          minLength: 1
                          pattern: ^[A-Za-z0-9_.-]+$
                          type: string
                        maxItems: 64
                        type: array
                      allowedResponseHeaders:
                        description: The headers of the server's response that the
                          backend gets. The default is all.
                        items:
                          maxLength: 256
                          minLength: 1
                          pattern: ^[A-Za-z0-9_.-]+$
                          type: string
                        maxItems: 64
                        type: array
                      path:
                        description: A prefix for the request's path.
                        maxLength: 1024
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  protocol:
                    enum:
                    - HTTP
                    - GRPC
                    type: string
                  timeout:
                    description: How long to wait for the server, such as 2s.
                    maxLength: 28
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                required:
                - protocol
                - backendRef
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: http needs protocol HTTP, and grpc needs protocol GRPC
                  rule: 'self.protocol == ''HTTP'' ? !has(self.grpc) : !has(self.http)'
              forwardAuth:
                description: Asks the server at a URL about each request, like ingress-nginx's
                  auth-url. 2xx admits the request, and 401 and 403 deny it.
                properties:
                  caCertificateRefs:
                    description: The CAs of an https URL, in ca.crt. By default, public
                      CAs verify the server.
                    items:
                      properties:
                        group:
                          enum:
                          - ""
                          type: string
                        kind:
                          description: The default is ConfigMap.
                          enum:
                          - ConfigMap
                          - Secret
                          type: string
                        name:
                          maxLength: 253
                          minLength: 1
                          type: string
                        namespace:
                          description: Another namespace than the policy's needs a
                            ReferenceGrant.
                          maxLength: 63
                          minLength: 1
                          type: string
                      required:
                      - name
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 8
                    minItems: 1
                    type: array
                  method:
                    enum:
                    - GET
                    - HEAD
                    - POST
                    - PUT
                    - PATCH
                    - DELETE
                    - OPTIONS
                    type: string
                  responseHeaders:
                    description: The headers of the server's response that the backend
                      gets.
                    items:
                      maxLength: 256
                      minLength: 1
                      pattern: ^[A-Za-z0-9_.-]+$
                      type: string
                    maxItems: 64
                    type: array
                  signInURL:
                    description: Where a client is redirected instead of getting 401.
                      It may use variables such as $host.
                    maxLength: 2048
                    minLength: 1
                    type: string
                  url:
                    description: An http or https URL. A Service of another namespace
                      needs a ReferenceGrant.
                    maxLength: 2048
                    pattern: ^https?://
                    type: string
                required:
                - url
                type: object
                x-kubernetes-preserve-unknown-fields: true
              hsts:
                description: Sets Strict-Transport-Security on responses over HTTPS.
                properties:
                  includeSubDomains:
                    type: boolean
                  maxAge:
                    description: The default is 8760h, which is one year. 0s makes
                      browsers forget the host.
                    maxLength: 28
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                  preload:
                    type: boolean
                type: object
              jwt:
                description: Requires a JSON Web Token that one of the providers has
                  signed.
                properties:
                  optional:
                    description: Admits requests without a token, but not those with
                      an invalid one.
                    type: boolean
                  passPreflights:
                    description: Sends CORS preflights to the backend without credentials.
                    type: boolean
                  providers:
                    items:
                      properties:
                        audiences:
                          description: The values of which the aud claim must have
                            one. The value "*" accepts any.
                          items:
                            maxLength: 2048
                            minLength: 1
                            type: string
                          maxItems: 16
                          minItems: 1
                          type: array
                        claimToHeaders:
                          description: The claims that the backend gets as request
                            headers.
                          items:
                            properties:
                              claim:
                                maxLength: 253
                                minLength: 1
                                type: string
                              header:
                                maxLength: 256
                                minLength: 1
                                pattern: ^[A-Za-z0-9_.-]+$
                                type: string
                            required:
                            - claim
                            - header
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                          maxItems: 16
                          type: array
                        forwardToken:
                          description: Keeps the token's header for the backend.
                          type: boolean
                        from:
                          description: Where a request may have the token. The default
                            is the Authorization header, after Bearer.
                          items:
                            properties:
                              cookie:
                                maxLength: 253
                                minLength: 1
                                type: string
                              header:
                                maxLength: 256
                                minLength: 1
                                pattern: ^[A-Za-z0-9_.-]+$
                                type: string
                              prefix:
                                description: What precedes the token in the header.
                                maxLength: 256
                                type: string
                              query:
                                maxLength: 253
                                minLength: 1
                                type: string
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            x-kubernetes-validations:
                            - message: exactly one of header, cookie and query must
                                be set
                              rule: '(has(self.header) ? 1 : 0) + (has(self.cookie)
                                ? 1 : 0) + (has(self.query) ? 1 : 0) == 1'
                          maxItems: 8
                          type: array
                        issuer:
                          description: The required iss claim.
                          maxLength: 2048
                          minLength: 1
                          type: string
                        jwks:
                          description: The provider's public keys.
                          properties:
                            caCertificateRefs:
                              description: The CAs of an https URL, in ca.crt. By
                                default, public CAs verify the server.
                              items:
                                properties:
                                  group:
                                    enum:
                                    - ""
                                    type: string
                                  kind:
                                    description: The default is ConfigMap.
                                    enum:
                                    - ConfigMap
                                    - Secret
                                    type: string
                                  name:
                                    maxLength: 253
                                    minLength: 1
                                    type: string
                                  namespace:
                                    description: Another namespace than the policy's
                                      needs a ReferenceGrant.
                                    maxLength: 63
                                    minLength: 1
                                    type: string
                                required:
                                - name
                                type: object
                                x-kubernetes-preserve-unknown-fields: true
                              maxItems: 8
                              minItems: 1
                              type: array
                            configMapRef:
                              description: A ConfigMap with a JWKS in the entry jwks.
                              properties:
                                name:
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                                namespace:
                                  description: Another namespace than the policy's
                                    needs a ReferenceGrant.
                                  maxLength: 63
                                  minLength: 1
                                  type: string
                              required:
                              - name
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            inline:
                              description: A JWKS.
                              maxLength: 65536
                              minLength: 1
                              type: string
                            url:
                              description: An http or https URL. A Service of another
                                namespace needs a ReferenceGrant.
                              maxLength: 2048
                              pattern: ^https?://
                              type: string
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - message: exactly one of url, inline and configMapRef must
                              be set
                            rule: '(has(self.url) ? 1 : 0) + (has(self.inline) ? 1
                              : 0) + (has(self.configMapRef) ? 1 : 0) == 1'
                        requireClaims:
                          additionalProperties:
                            items:
                              maxLength: 2048
                              minLength: 1
                              type: string
                            maxItems: 64
                            minItems: 1
                            nullable: true
                            type: array
                          description: For each claim, the values of which it must
                            be or contain one. Other tokens get 403.
                          maxProperties: 16
                          type: object
                      required:
                      - issuer
                      - audiences
                      - jwks
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 8
                    minItems: 1
                    type: array
                required:
                - providers
                type: object
                x-kubernetes-preserve-unknown-fields: true
              maxBodySize:
                anyOf:
                - type: integer
                - type: string
                description: The largest request body, such as 10Mi. The lowest limit
                  of all levels applies.
                pattern: ^[0-9]{1,9}(k|M|G|Ki|Mi|Gi)?$
                x-kubernetes-int-or-string: true
              minTransferRate:
                description: Ends the requests of clients that send or read more slowly.
                properties:
                  bytesPerSecond:
                    anyOf:
                    - type: integer
                    - type: string
                    description: A size such as 1Ki.
                    pattern: ^[0-9]{1,9}(k|M|G|Ki|Mi|Gi)?$
                    x-kubernetes-int-or-string: true
                  gracePeriod:
                    description: How long the proxy waits for a client before it enforces
                      the rate. The default is 10s.
                    maxLength: 28
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                required:
                - bytesPerSecond
                type: object
              rateLimits:
                description: Token buckets, which each target has on each node.
                items:
                  properties:
                    burst:
                      description: How many requests may arrive at once. The default
                        is requests.
                      format: int32
                      minimum: 1
                      type: integer
                    by:
                      description: Counts by client address (the default), by a header's
                        value, or all requests together.
                      enum:
                      - Client
                      - Header
                      - All
                      type: string
                    exempt:
                      description: The CIDRs or IP addresses of clients that are not
                        limited.
                      items:
                        maxLength: 49
                        pattern: ^[0-9a-fA-F.:]+(/[0-9]{1,3})?$
                        type: string
                      maxItems: 4096
                      minItems: 1
                      type: array
                    header:
                      maxLength: 256
                      minLength: 1
                      pattern: ^[A-Za-z0-9_.-]+$
                      type: string
                    per:
                      description: The period of requests, such as 1m. The default
                        is 1s.
                      maxLength: 28
                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                      type: string
                    requests:
                      format: int32
                      minimum: 1
                      type: integer
                    status:
                      description: The status of a rejected request. The default is
                        429.
                      maximum: 599
                      minimum: 400
                      type: integer
                  required:
                  - requests
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                  - message: header must be set if, and only if, by is Header
                    rule: has(self.header) == (has(self.by) && self.by == 'Header')
                maxItems: 8
                type: array
              requestID:
                description: Gives each request a random ID.
                properties:
                  header:
                    description: The default is X-Request-ID.
                    maxLength: 256
                    minLength: 1
                    pattern: ^[A-Za-z0-9_.-]+$
                    type: string
                  replace:
                    description: Ignores an ID that the client sent.
                    type: boolean
                  respond:
                    description: Also returns the ID to the client.
                    type: boolean
                type: object
              sourceRanges:
                description: Responds with 403 to clients that are in deny or, if
                  allow is set, not in allow.
                minProperties: 1
                properties:
                  allow:
                    description: CIDRs or IP addresses.
                    items:
                      maxLength: 49
                      pattern: ^[0-9a-fA-F.:]+(/[0-9]{1,3})?$
                      type: string
                    maxItems: 4096
                    minItems: 1
                    type: array
                  deny:
                    description: CIDRs or IP addresses.
                    items:
                      maxLength: 49
                      pattern: ^[0-9a-fA-F.:]+(/[0-9]{1,3})?$
                      type: string
                    maxItems: 4096
                    minItems: 1
                    type: array
                type: object
                x-kubernetes-preserve-unknown-fields: true
              targetRefs:
                description: The objects in this namespace that the policy applies
                  to. A policy that is only used as an ExtensionRef filter needs none.
                items:
                  properties:
                    group:
                      description: The default is the kind's group.
                      maxLength: 253
                      type: string
                    kind:
                      enum:
                      - Gateway
                      - ListenerSet
                      - HTTPRoute
                      - GRPCRoute
                      - Ingress
                      - Service
                      - ServiceImport
                      type: string
                    name:
                      maxLength: 253
                      minLength: 1
                      type: string
                    sectionName:
                      description: The name of a listener, of a route's rule, or of
                        a Service's port.
                      maxLength: 253
                      minLength: 1
                      type: string
                  required:
                  - kind
                  - name
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 16
                type: array
            type: object
            x-kubernetes-preserve-unknown-fields: true
          status:
            properties:
              ancestors:
                description: The outcome for each target, and for each Gateway or
                  Service whose routes use the policy as a filter.
                items:
                  properties:
                    ancestorRef:
                      properties:
                        group:
                          type: string
                        kind:
                          type: string
                        name:
                          type: string
                        namespace:
                          type: string
                        sectionName:
                          type: string
                      required:
                      - name
                      type: object
                    conditions:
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
                    controllerName:
                      type: string
                  required:
                  - ancestorRef
                  - controllerName
                  - conditions
                  type: object
                maxItems: 16
                type: array
              conditions:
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
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      status: {}
