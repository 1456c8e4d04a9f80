package annotations

var (
	ingresses = []string{"Ingress"}
	exposed   = []string{"Service", "Gateway", "Ingress"}
)

var gatewayGroups = []Group{
	{ID: "global-dns", On: exposed, Rows: []Row{
		{Names: "causeway.io/global-dns", Values: "`\"true\"`, `\"false\"` (default)",
			Meaning: "Publish the object's host names"},
		{Names: "causeway.io/global-dns-hosts", Values: "Names, separated by commas",
			Meaning: "Further host names, for all of the object's backends. A Service needs at least one"},
		{Names: "causeway.io/global-dns-target", Values: "Up to 16 IPs, or one host name",
			Meaning: "Published in place of the object's addresses, as behind NAT"},
	}},
	{ID: "pool", On: exposed, Rows: []Row{
		{Names: "causeway.io/load-balancer-ips lbipam.cilium.io/ips io.cilium/lb-ipam-ips",
			Values: "IPs, separated by commas",
			Meaning: "The addresses that a Service requests from the [pool](load-balancers.md#address-pool). The first of " +
				"these annotations applies"},
		{Names: "metallb.io/loadBalancerIPs metallb.universe.tf/loadBalancerIPs"},
	}},
	{ID: "load-balancer", On: []string{"Gateway", "GatewayClass", "Ingress", "IngressClass"}, Rows: []Row{
		{Names: "causeway.io/addresses",
			Meaning: "`loadbalancer` or `nodes`. `--gateway-addresses` sets the default"},
		{Names: "causeway.io/load-balancer-class",
			Meaning: "The Service's `loadBalancerClass`. A change replaces the Service, and may change its address"},
		{Names: "causeway.io/source-ranges", Restricts: true,
			Meaning: "CIDRs that may connect, separated by commas"},
		{Names: "causeway.io/proxy-protocol",
			Meaning: "`true` requires a PROXY protocol header, version 1 or 2"},
		{Names: "causeway.io/trusted-proxies",
			Meaning: "CIDRs of proxies whose forwarded headers are trusted. With the PROXY protocol, only they send " +
				"its header, and others connect without"},
		{Names: "causeway.io/trusted-hops",
			Meaning: "The number of proxies in front, up to 16, trusted whatever their address"},
	}},
	{ID: "ingress", On: []string{"Ingress", "IngressClass"}, Rows: []Row{
		{Names: "causeway.io/hsts", Values: "`false` (default), `true` (as in ingress-nginx)",
			Meaning: "Responses over HTTPS get `Strict-Transport-Security`. Browsers remember it until it expires"},
		{Names: "causeway.io/hsts-max-age causeway.io/hsts-include-subdomains causeway.io/hsts-preload",
			Values:  "By default 31536000 seconds, `true` and `false`, as in ingress-nginx",
			Meaning: "That header's directives"},
		{Names: "causeway.io/default-backend-for-all-hosts",
			Values: "`false` (default, as in ingress-nginx), `true` (default for the class `cilium`)",
			Meaning: "With `false`, a `defaultBackend` beside rules serves only those rules' hosts and those in " +
				"`spec.tls`, and not the bare IP. A rule without a host still stands for all hosts"},
		{Names: "causeway.io/auth-url-verify",
			Values:  "`true` (default, except for a Service), `false` (as in ingress-nginx)",
			Meaning: "Verifies the certificate of an `https` [`auth-url`](ingress.md#external-authentication)"},
		{Names: "causeway.io/underscores-in-headers", Values: "`true`, `false`",
			Meaning: "Forwards [headers](ingress.md#request-headers) with names such as `api_key`"},
	}},
	{ID: "other", On: ingresses, Rows: []Row{
		{Names: "causeway.io/auth-url-ca-secret", Restricts: true, Values: "A Secret",
			Meaning: "The CA of an Ingress's [`auth-url`](ingress.md#external-authentication)"},
	}},
	{ID: "other", On: []string{"IngressClass"}, Rows: []Row{
		{Names: "causeway.io/default-certificate", Values: "A Secret",
			Meaning: "An IngressClass's [default certificate](ingress.md#default-certificate)"},
	}},
	{ID: "other", On: []string{"GatewayClass", "IngressClass"}, Rows: []Row{
		{Names: "causeway.io/external-names", Values: "`\"true\"`, `\"false\"` (default)",
			Meaning: "Allows [ExternalName backends](gateway.md#externalname-backends) for a GatewayClass or " +
				"IngressClass"},
	}},
	{ID: "cilium-ingress", On: ingresses, Prefix: "ingress.cilium.io/", LegacyPrefix: "io.cilium.ingress/", Rows: []Row{
		{Names: "loadbalancer-mode", Values: "`shared`, `dedicated`",
			Meaning: "See [Load balancers](ingress.md#load-balancers)"},
		{Names: "loadbalancer-class", Values: "A name", Meaning: "Dedicated"},
		{Names: "service-type", Values: "`LoadBalancer`, `NodePort`, `ClusterIP`",
			Meaning: "Dedicated"},
		{Names: "service-external-traffic-policy", Values: "`Cluster`, `Local`",
			Meaning: "Dedicated"},
		{Names: "insecure-node-port secure-node-port", Values: "A port", Meaning: "Dedicated"},
		{Names: "host-listener-port", Values: "A port",
			Meaning: "Dedicated. Serves only this port, on the nodes: HTTPS if the Ingress has `spec.tls`, and " +
				"otherwise HTTP"},
		{Names: "tls-passthrough", Values: "`enabled`, `disabled`",
			Meaning: "Forwards TLS by SNI to the backend of the path `/`. A wildcard host needs a dedicated load " +
				"balancer. An older Ingress of another namespace keeps its host"},
		{Names: "force-https", Values: "`enabled` (default), `disabled`",
			Meaning: "See [Redirects to HTTPS](ingress.md#redirects-to-https)"},
		{Names: "request-timeout", Values: "A duration, or `0s` for none (default)",
			Meaning: "Time for the whole request"},
	}},
}
