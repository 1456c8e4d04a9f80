package cli

const (
	JWTIssuerUsage = "`URL` in the iss claim of JWT-SVIDs, at which you publish OIDC discovery"
	JWTTTLUsage    = "JWT-SVID lifetime, a `DURATION` from 10s to 1h (default 5m)"
)

const (
	GranularityUsage    = "`LEVEL` at which pods share a SPIFFE ID: namespace, service-account (default) or pod"
	DNSDomainUsage      = "add the names of a pod's Services in this DNS `DOMAIN`, such as cluster.local, to its SVID"
	EndpointPortUsage   = "serve the SPIFFE bundle endpoint on this TCP `PORT` of the controller"
	EndpointSecretUsage = "`NAME` of a TLS Secret for the bundle endpoint, which selects the profile https_web"
)
