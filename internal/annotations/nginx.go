package annotations

const nginx = "nginx.ingress.kubernetes.io/"

var nginxGroups = []Group{
	{ID: "nginx-paths", On: ingresses, Prefix: nginx, Rows: []Row{
		{Names: "use-regex",
			Meaning: "Paths are RE2 expressions that match the start of the path and ignore case. They compete with " +
				"prefixes by length"},
		{Names: "rewrite-target",
			Meaning: "Replaces the whole path, with `$1` to `$9`. Implies `use-regex` for the Ingress's paths on a " +
				"host, even `Exact` ones, unless they all equal the target. A URL redirects with 302"},
		{Names: "ssl-redirect force-ssl-redirect",
			Meaning: "`force-ssl-redirect` also redirects hosts without `spec.tls`"},
		{Names: "ssl-passthrough",
			Meaning: "Same as Cilium's [`tls-passthrough`](annotations.md#ciliums-ingress-annotations)"},
		{Names: "permanent-redirect permanent-redirect-code temporal-redirect temporal-redirect-code",
			Meaning: "The URL may use `$scheme`, `$host`, `$1` to `$9`, or `$request_uri` as its whole path. With " +
				"`relative-redirects`, it may be a fixed path"},
		{Names: "relative-redirects"},
		{Names: "app-root", Meaning: "Redirects `/` with 302"},
		{Names: "server-alias",
			Meaning: "Up to 100 further names or `*.SUFFIX` for the Ingress's alphabetically first host. They get " +
				"the host's certificate and the rules of all its Ingresses. A name that is a rule's host is " +
				"ignored"},
		{Names: "from-to-www-redirect",
			Meaning: "Redirects `www.HOST` to `HOST` with 308, or the other way if the host starts with `www.`, " +
				"unless a rule has that name"},
	}},
	{ID: "nginx-access", On: ingresses, Prefix: nginx, Rows: []Row{
		{Names: "allowlist-source-range whitelist-source-range denylist-source-range",
			Restricts: true, Meaning: "Other clients get 403"},
		{Names: "limit-rps limit-rpm limit-burst-multiplier limit-allowlist limit-whitelist",
			Meaning: "Per client IP, on each node. Excess requests get 503. As in nginx, `limit-connections` counts " +
				"requests in progress. The default burst multiplier is 5"},
		{Names: "limit-connections"},
		{Names: "auth-type", Restricts: true,
			Meaning: "See [Basic authentication](ingress.md#passwords-and-client-certificates)"},
		{Names: "auth-secret auth-secret-type auth-realm"},
		{Names: "satisfy",
			Meaning: "With `any`, an allow list exempts nobody: all clients must authenticate, and an Event says so"},
		{Names: "enable-cors cors-allow-origin cors-allow-methods cors-allow-headers cors-allow-credentials " +
			"cors-expose-headers cors-max-age",
			Meaning: "The defaults are ingress-nginx's. The origin `*` never allows credentials. A wildcard origin matches " +
				"any number of labels"},
	}},
	{ID: "nginx-headers", On: ingresses, Prefix: nginx, Rows: []Row{
		{Names: "configuration-snippet", Meaning: "See [Snippets](ingress.md#snippets)"},
		{Names: "server-snippet", Restricts: true},
		{Names: "custom-headers",
			Meaning: "A ConfigMap of response headers: at most 16 KiB, with values of one line. No list of allowed " +
				"names is needed"},
		{Names: "upstream-vhost x-forwarded-prefix", Meaning: "No variables"},
		{Names: "proxy-body-size", Meaning: "Larger requests get 413"},
		{Names: "custom-http-errors enable-custom-http-errors disable-proxy-intercept-errors",
			Meaning: "Replaces the body with one line, such as `404 Not Found`. No default backend is asked: for " +
				"your own pages, use a [RoutePolicy](route-policy.md)'s `errorPages`"},
	}},
	{ID: "nginx-backends", On: ingresses, Prefix: nginx, Rows: []Row{
		{Names: "backend-protocol", Meaning: "`HTTP`, `HTTPS`, `GRPC` or `GRPCS`"},
		{Names: "proxy-ssl-secret proxy-ssl-name",
			Meaning: "The Secret's key pair, if it has one, is presented to backends. With `proxy-ssl-verify: " +
				"\"on\"`, its `ca.crt` verifies them, for `proxy-ssl-name` or else `SERVICE.NAMESPACE.svc`. " +
				"Otherwise any certificate is accepted"},
		{Names: "proxy-ssl-verify", Restricts: true},
		{Names: "proxy-connect-timeout",
			Meaning: "Limits each connection attempt. The default is 2 s plus 3 RTTs, so a long one delays the " +
				"retry on another endpoint"},
		{Names: "proxy-read-timeout proxy-send-timeout",
			Meaning: "The longer one limits a pause in either direction"},
		{Names: "proxy-next-upstream proxy-next-upstream-tries",
			Meaning: "`off`, or 1 try, turns retries off. Otherwise the [Service's " +
				"retries](l7.md#retries-and-timeouts) apply"},
		{Names: "load-balance",
			Meaning: "`round_robin`, or `ewma`, which becomes [`least_latency`](l7.md#balancing-by-latency)"},
		{Names: "upstream-hash-by",
			Meaning: "Any combination of `$remote_addr`, `$binary_remote_addr`, `$request_uri`, `$host`, " +
				"`$http_NAME`, `$cookie_NAME` and `$arg_NAME`"},
		{Names: "affinity session-cookie-name session-cookie-path session-cookie-max-age " +
			"session-cookie-expires session-cookie-samesite",
			Meaning: "`affinity` must be `cookie`. With `affinity-mode: persistent`, " +
				"[sessions](gateway.md#sessions) stay when pods are added. The default, `balanced`, moves " +
				"some. Cookies that ingress-nginx has set start a new session"},
		{Names: "affinity-mode"},
		{Names: "affinity-canary-behavior session-cookie-domain session-cookie-secure " +
			"session-cookie-change-on-failure"},
		{Names: "canary canary-by-header canary-by-header-value canary-by-header-pattern canary-by-cookie " +
			"canary-weight canary-weight-total",
			Meaning: "A total below 100 counts as 100. A canary's header or cookie wins over a session. The main " +
				"Ingress must be in the same namespace, and its annotations apply, except those for reaching " +
				"the backend"},
		{Names: "mirror-target mirror-host mirror-request-body",
			Meaning: "Only a Service, as `http://SERVICE.NAMESPACE.svc[:PORT]$request_uri`. It gets the request as " +
				"the backend does, with the same `Host` and the body. `mirror-host` is ignored, and " +
				"`mirror-request-body: \"off\"` turns the mirror off"},
	}},
	{ID: "nginx-certificates", On: ingresses, Prefix: nginx, Rows: []Row{
		{Names: "auth-tls-secret", Restricts: true,
			Meaning: "A Secret with the CAs in `ca.crt`, and optionally CRLs in `ca.crl`"},
		{Names: "auth-tls-verify-client",
			Meaning: "`on` (default), `optional`, `optional_no_ca` or `off`"},
		{Names: "auth-tls-verify-depth",
			Meaning: "The most intermediate CAs in a chain. The default is 1"},
		{Names: "auth-tls-match-cn", Restricts: true,
			Meaning: "An RE2 expression for the subject, such as `CN=(alice\\|bob)`. Other clients get 403. It " +
				"makes a valid certificate mandatory"},
		{Names: "auth-tls-error-page",
			Meaning: "A URL that clients without a valid certificate are redirected to, instead of getting 400"},
		{Names: "auth-tls-pass-certificate-to-upstream",
			Meaning: "Sends `Ssl-Client-Cert`. Backends always get `Ssl-Client-Verify`, `-Subject-Dn` and " +
				"`-Issuer-Dn`"},
	}},
	{ID: "nginx-auth", On: ingresses, Prefix: nginx, Rows: []Row{
		{Names: "auth-url", Restricts: true,
			Meaning: "The URL may use [variables](route-policy.md#variables) in its path and query"},
		{Names: "auth-method"},
		{Names: "auth-signin auth-signin-redirect-param",
			Meaning: "Where a client is redirected instead of getting 401"},
		{Names: "auth-response-headers",
			Meaning: "Copied from the server's response to the request. The client's are removed"},
		{Names: "auth-request-redirect auth-proxy-set-headers auth-snippet",
			Meaning: "Set headers in the request to the server: `X-Auth-Request-Redirect`, a ConfigMap's entries, " +
				"or those of `proxy_set_header`"},
		{Names: "auth-always-set-cookie",
			Meaning: "Also passes the server's cookies on with 401 and 403"},
	}},
}
