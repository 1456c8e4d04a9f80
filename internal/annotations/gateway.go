package annotations

var (
	ingresses = []string{"Ingress"}
	exposed   = []string{"Service", "Gateway", "Ingress"}
)

var gatewayGroups = []Group{
	{ID: "global-dns", On: exposed, Rows: []Row{
		{Names: "causeway.io/global-dns", Since: "0.4.0", Values: "`\"true\"`, `\"false\"` (default)",
			Meaning: "Publish the object's host names"},
		{Names: "causeway.io/global-dns-hosts", Since: "0.4.0", Values: "Names, separated by commas",
			Meaning: "Further host names, for all of the object's backends. A Service needs at least one"},
		{Names: "causeway.io/global-dns-target", Since: "0.4.0", Values: "Up to 16 IPs, or one host name",
			Meaning: "Published in place of the object's addresses, as behind NAT"},
	}},
	{ID: "pool", On: exposed, Rows: []Row{
		{Names: "causeway.io/load-balancer-ips lbipam.cilium.io/ips io.cilium/lb-ipam-ips", Since: "0.3.0",
			Values: "IPs, separated by commas",
			Meaning: "The addresses that a Service requests from the [pool](load-balancer-ips.md). The first of " +
				"these annotations applies"},
		{Names: "metallb.io/loadBalancerIPs metallb.universe.tf/loadBalancerIPs", Since: "0.4.0"},
	}},
	{ID: "load-balancer", On: []string{"Gateway", "GatewayClass", "Ingress", "IngressClass"}, Rows: []Row{
		{Names: "causeway.io/addresses", Since: "0.3.0",
			Meaning: "`loadbalancer` or `nodes`. `--gateway-addresses` sets the default"},
		{Names: "causeway.io/load-balancer-class", Since: "0.3.0",
			Meaning: "The Service's `loadBalancerClass`. A change replaces the Service, and may change its address"},
		{Names: "causeway.io/source-ranges", Since: "0.3.0", Restricts: true,
			Meaning: "CIDRs that may connect, separated by commas"},
		{Names: "causeway.io/proxy-protocol", Since: "0.3.0",
			Meaning: "`true` requires a PROXY protocol header, version 1 or 2"},
		{Names: "causeway.io/trusted-proxies", Since: "0.3.0",
			Meaning: "CIDRs of proxies whose forwarded headers are trusted. With the PROXY protocol, only they send " +
				"its header, and others connect without"},
		{Names: "causeway.io/trusted-hops", Since: "0.3.0",
			Meaning: "The number of proxies in front, up to 16, trusted whatever their address"},
	}},
	{ID: "ingress", On: []string{"Ingress", "IngressClass"}, Rows: []Row{
		{Names: "causeway.io/hsts", Since: "0.4.0", Values: "`false` (default), `true` (as in ingress-nginx)",
			Meaning: "Responses over HTTPS get `Strict-Transport-Security`. Browsers remember it until it expires"},
		{Names: "causeway.io/hsts-max-age causeway.io/hsts-include-subdomains causeway.io/hsts-preload",
			Since: "0.4.0", Values: "By default 31536000 seconds, `true` and `false`, as in ingress-nginx",
			Meaning: "That header's directives"},
		{Names: "causeway.io/default-backend-for-all-hosts", Since: "0.4.0",
			Values: "`true` (default), `false` (as in ingress-nginx)",
			Meaning: "With `false`, a `defaultBackend` beside rules serves only those rules' hosts and those in " +
				"`spec.tls`, and not the bare IP. A rule without a host still stands for all hosts"},
		{Names: "causeway.io/auth-url-verify", Since: "0.4.0",
			Values:  "`true` (default, except for a Service), `false` (as in ingress-nginx)",
			Meaning: "Verifies the certificate of an `https` [`auth-url`](ingress-nginx.md#external-authentication)"},
		{Names: "causeway.io/underscores-in-headers", Since: "0.4.0", Values: "`true`, `false`",
			Meaning: "Forwards [headers](#request-headers) with names such as `api_key`"},
	}},
	{ID: "other", On: ingresses, Rows: []Row{
		{Names: "causeway.io/auth-url-ca-secret", Since: "0.4.0", Restricts: true, Values: "A Secret",
			Meaning: "The CA of an Ingress's [`auth-url`](ingress-nginx.md#external-authentication)"},
	}},
	{ID: "other", On: []string{"IngressClass"}, Rows: []Row{
		{Names: "causeway.io/default-certificate", Since: "0.4.0", Values: "A Secret",
			Meaning: "An IngressClass's [default certificate](ingress.md#default-certificate)"},
	}},
	{ID: "other", On: []string{"GatewayClass", "IngressClass"}, Rows: []Row{
		{Names: "causeway.io/external-names", Since: "0.4.0", Values: "`\"true\"`, `\"false\"` (default)",
			Meaning: "Allows [ExternalName backends](gateway.md#externalname-backends) for a GatewayClass or " +
				"IngressClass"},
	}},
	{ID: "cilium-ingress", On: ingresses, Prefix: "ingress.cilium.io/", LegacyPrefix: "io.cilium.ingress/", Rows: []Row{
		{Names: "loadbalancer-mode", Since: "0.3.0", Values: "`shared`, `dedicated`",
			Meaning: "See [Load balancers](#load-balancers)"},
		{Names: "loadbalancer-class", Since: "0.3.0", Values: "A name", Meaning: "Dedicated"},
		{Names: "service-type", Since: "0.3.0", Values: "`LoadBalancer`, `NodePort`, `ClusterIP`",
			Meaning: "Dedicated"},
		{Names: "service-external-traffic-policy", Since: "0.3.0", Values: "`Cluster`, `Local`",
			Meaning: "Dedicated"},
		{Names: "insecure-node-port secure-node-port", Since: "0.3.0", Values: "A port", Meaning: "Dedicated"},
		{Names: "host-listener-port", Since: "0.3.0", Values: "A port",
			Meaning: "Dedicated. Serves only this port, on the nodes: HTTPS if the Ingress has `spec.tls`, and " +
				"otherwise HTTP"},
		{Names: "tls-passthrough", Since: "0.3.0", Values: "`enabled`, `disabled`",
			Meaning: "Forwards TLS by SNI to the backend of the path `/`. A wildcard host needs a dedicated load " +
				"balancer. An older Ingress of another namespace keeps its host"},
		{Names: "force-https", Since: "0.3.0", Values: "`enabled` (default), `disabled`",
			Meaning: "See [Redirects to HTTPS](#redirects-to-https)"},
		{Names: "request-timeout", Since: "0.3.0", Values: "A duration, or `0s` for none (default)",
			Meaning: "Time for the whole request"},
	}},
}
