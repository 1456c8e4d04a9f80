package ingress

import (
	"cmp"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb"
	"causeway/lb/routing"
)

// upstream reads the annotations about choosing and reaching an endpoint.
func (t *translation) upstream(s *settings) {
	connect := t.get(nginx + "proxy-connect-timeout")
	connect.value = strings.TrimSuffix(connect.value, "s")
	b := routing.Balancing{ConnectTimeout: time.Duration(t.number(connect, 1, math.MaxInt32, 0)) * time.Second}
	algorithm := t.oneOf(t.get(nginx+"load-balance"), "round_robin", "ewma")
	// As in ingress-nginx, a cookie takes precedence over a hash, and both over this.
	if hash := t.hash(); s.session == nil && hash != nil {
		s.hash = hash
	} else if s.session == nil {
		b.Algorithm = string(algorithms[algorithm])
	}
	if b != (routing.Balancing{}) {
		s.balancing = &b
	}
	s.retry, s.mirror, s.errorPages = t.retry(), t.mirror(), t.errorPages()
}

// algorithms has the closest equivalents.
var algorithms = map[string]lb.L7Algorithm{"round_robin": lb.RoundRobin, "ewma": lb.LeastLatency}

// hash reads upstream-hash-by. Fixed text in it does not change which requests
// share an endpoint, so only the variables count.
func (t *translation) hash() (sources []routing.HashSource) {
	a := t.get(nginx + "upstream-hash-by")
	valid := true
	routing.Expand(a.value, func(name string) string {
		source := hashSource(name)
		sources = append(sources, source)
		valid = valid && source != routing.HashSource{}
		return ""
	})
	if a.value != "" && (!valid || sources == nil) {
		t.invalid(a, "made of $remote_addr, $binary_remote_addr, $request_uri, $host, $http_NAME, $cookie_NAME "+
			"or $arg_NAME")
		return nil
	}
	return sources
}

func hashSource(variable string) (source routing.HashSource) {
	switch family, field, _ := strings.Cut(variable, "_"); {
	case variable == "remote_addr", variable == "binary_remote_addr":
		source.Source = true
	case variable == "request_uri":
		source.Header = ":path"
	case variable == "host", variable == "http_host", variable == "best_http_host":
		source.Header = ":authority"
	case !routing.KnownVariable(variable):
	case family == "http":
		source.Header = strings.ToLower(strings.ReplaceAll(field, "_", "-"))
	case family == "cookie":
		source.Cookie = field
	case family == "arg":
		source.Query = field
	}
	return source
}

// retriedAnyway are the conditions of proxy-next-upstream on which the proxy
// retries by default. Like nginx, it then repeats only idempotent requests.
var retriedAnyway = []string{"error", "timeout", "invalid_header", "http_502", "http_503", "http_504"}

// retry returns a rule's own retry settings, or nil for the Service's.
func (t *translation) retry() *routing.Retry {
	on := t.get(nginx + "proxy-next-upstream")
	tries := t.get(nginx + "proxy-next-upstream-tries")
	if n := t.number(tries, 0, math.MaxInt32, 0); on.value == "off" || n == 1 {
		return &routing.Retry{}
	}
	for condition := range strings.FieldsSeq(on.value) {
		if !slices.Contains(retriedAnyway, condition) {
			t.warn(ReasonUnsupported, "annotation %s lists %.32q, which is ignored: only idempotent requests are "+
				"retried, on connection errors and on 502, 503 and 504. Use an HTTPRoute's retry", on.key, condition)
		}
	}
	return nil
}

// mirror maps mirror-target if it sends each request unchanged to a Service.
func (t *translation) mirror() *routing.Mirror {
	target := t.get(nginx + "mirror-target")
	body := t.get(nginx + "mirror-request-body")
	if host := t.get(nginx + "mirror-host"); target.value == "" {
		return nil
	} else if host.value != "" {
		t.warn(ReasonUnsupported, "annotation %s is ignored: copies keep the request's Host. %s",
			host.key, noReplacement)
	}
	b, problem := t.mirrorBackend(target.value)
	if body.value == "off" {
		// The bodies may be left out because the mirror must not see them.
		problem = "copies always include the body. Remove mirror-request-body to accept that"
	}
	if problem != "" {
		t.warn(ReasonUnsupported, "annotation %s is ignored: %s", target.key, problem)
		return nil
	}
	return &routing.Mirror{Backend: b, Numerator: 1, Denominator: 1}
}

// mirrorBackend does not quote the target, which may contain a token.
func (t *translation) mirrorBackend(target string) (b routing.Backend, problem string) {
	const form = "it must have the form http://SERVICE.NAMESPACE.svc[:PORT]$request_uri. To mirror to another " +
		"server, give it a Service with an EndpointSlice"
	base, unchanged := strings.CutSuffix(target, "$request_uri")
	u, err := url.Parse(strings.TrimSuffix(base, "/"))
	if !unchanged || err != nil || !isHTTP(u) || u.Hostname() == "" || u.User != nil || u.Path+u.RawQuery != "" {
		return b, form
	}
	service, isService := t.serviceOf(u.Hostname())
	port, err := portOf(u)
	if !isService || err != nil {
		return b, form
	}
	id := routing.ID{Kind: routing.KindService, Namespace: service.Namespace, Name: service.Name}
	if err := t.Resolver.Permit(t.id, id); err != nil {
		return b, err.Error()
	}
	b = t.Resolver.Backend(service, port)
	if b.External != "" {
		return b, form
	}
	b.Weight = 1
	if u.Scheme == "https" && b.TLS == nil {
		b.TLS = &routing.BackendTLS{Hostname: u.Hostname(), Unverified: true}
	}
	return b, b.Invalid
}

func portOf(u *url.URL) (networkingv1.ServiceBackendPort, error) {
	port, err := strconv.ParseUint(cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme]), 10, 16)
	return networkingv1.ServiceBackendPort{Number: int32(port)}, err
}

// errorPages reads custom-http-errors. ingress-nginx fetches the pages from a
// Service, which the proxy cannot, so they only hide the backend's own.
func (t *translation) errorPages() *routing.ErrorPages {
	a := t.get(nginx + "custom-http-errors")
	backends := !t.flag(t.get(nginx+"disable-proxy-intercept-errors"), false, false)
	if !t.flag(t.get(nginx+"enable-custom-http-errors"), true, true) {
		return nil
	}
	var statuses []int
	for _, item := range list(a.value) {
		status, err := strconv.Atoi(item)
		if err != nil || status < 400 || status > 599 {
			// The backend's own error pages may show what clients must not see.
			t.close(a.key, a.mustBe("a comma-separated list of statuses from 400 to 599"))
			return nil
		}
		statuses = append(statuses, status)
	}
	slices.Sort(statuses)
	var pages []routing.ErrorPage
	for _, status := range slices.Compact(statuses) {
		body := strings.TrimSpace(strconv.Itoa(status)+" "+http.StatusText(status)) + "\n"
		pages = append(pages, routing.ErrorPage{Statuses: []int{status}, Body: body, Backends: backends})
	}
	if pages == nil {
		return nil
	}
	return &routing.ErrorPages{Pages: pages}
}
