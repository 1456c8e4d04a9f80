package observe

import (
	"fmt"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"causeway/lb/routing"
)

func gatewayDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("causeway_gateway_"+name, help, labels, nil)
}

// routeDescs are the metrics by route. The two proxies use different names,
// because the agent exposes both.
type routeDescs struct {
	requests, failures, duration, retries, in, out, mirrorDrops, logDrops *prometheus.Desc
}

var (
	gatewayDescs = routeDescs{
		requests: gatewayDesc("requests_total",
			"Completed requests, and with code `tcp`, connections of TCP and TLS routes.",
			"gateway", "route", "rule", "backend_cluster", "code"),
		failures: gatewayDesc("failures_total", "Requests, and connections of TCP and TLS routes, that failed.",
			"gateway", "route", "rule"),
		duration: gatewayDesc("request_duration_seconds",
			"Latency from the first request byte to the last response byte.", "gateway", "route", "rule"),
		retries: gatewayDesc("retries_total", "Request retries.", "gateway", "route", "rule"),
		in: gatewayDesc("received_bytes_total", "Body and TCP bytes received from clients.",
			"gateway", "route", "rule"),
		out: gatewayDesc("sent_bytes_total", "Body and TCP bytes sent to clients.", "gateway", "route", "rule"),
		mirrorDrops: gatewayDesc("mirror_drops_total",
			"Copies of requests that exceeded a limit or did not reach their mirror."),
		logDrops: gatewayDesc("access_log_drops_total", "Lines of the JSON access log that were not read in time."),
	}
	meshDescs = routeDescs{
		requests: desc("route_requests_total", "Completed requests to a Service that has routes.",
			"parent", "route", "rule", "backend_cluster", "code"),
		failures: desc("route_failures_total", "Failed requests to a Service that has routes.",
			"parent", "route", "rule"),
		duration: desc("route_request_duration_seconds", "Latency of requests to a Service that has routes.",
			"parent", "route", "rule"),
		retries: desc("route_retries_total", "Retries of requests to a Service that has routes.",
			"parent", "route", "rule"),
		in: desc("route_received_bytes_total", "Body bytes received from clients of a Service that has routes.",
			"parent", "route", "rule"),
		out: desc("route_sent_bytes_total", "Body bytes sent to clients of a Service that has routes.",
			"parent", "route", "rule"),
		mirrorDrops: desc("route_mirror_drops_total",
			"Copies of requests that exceeded a limit or did not reach their mirror."),
		logDrops: desc("access_log_drops_total", "Lines of the JSON access log that were not read in time."),
	}
	rejectedDesc = gatewayDesc("rejected_connections_total",
		"Connections closed before any request, by reason.", "reason")
)

// MirrorDropped counts a copy of a request that was not delivered.
func (o *Observer) MirrorDropped() { o.mirrorDrops.Add(1) }

// Rejected counts a gateway connection that was closed before any request.
// reason is a constant.
func (o *Observer) Rejected(reason string) {
	n, _ := o.rejected.LoadOrStore(reason, new(atomic.Uint64))
	n.(*atomic.Uint64).Add(1)
}

func (o *Observer) routeDescs() *routeDescs {
	if o.cfg.Gateway {
		return &gatewayDescs
	}
	return &meshDescs
}

// label is "KIND/NAMESPACE/NAME", or "" for none.
func label(id routing.ID) string {
	switch {
	case id.Name == "":
		return ""
	case id.Namespace == "":
		return id.Kind + "/" + id.Name
	}
	return id.Kind + "/" + id.Namespace + "/" + id.Name
}

func (c code) String() string {
	switch {
	case c == tcpCode:
		return "tcp"
	case c == grpcBase+grpcCodes:
		return "grpc:other"
	case c > grpcBase:
		return fmt.Sprintf("grpc:%d", int(c-grpcBase))
	}
	return codeName(int(c))
}

func (o *Observer) collectRoutes(to chan<- prometheus.Metric) {
	d := o.routeDescs()
	counter := func(desc *prometheus.Desc, n uint64, labels ...string) {
		if n > 0 {
			to <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n), labels...)
		}
	}
	counter(d.mirrorDrops, o.mirrorDrops.Load())
	if o.cfg.Lines != nil {
		counter(d.logDrops, o.cfg.Lines.dropped.Load())
	}

	o.rejected.Range(func(reason, n any) bool {
		counter(rejectedDesc, n.(*atomic.Uint64).Load(), reason.(string))
		return true
	})
	for _, r := range o.routes.all() {
		c := r.snapshot()
		parent := label(r.parent)
		route := label(r.route)
		for _, result := range c.results {
			counter(d.requests, result.count, parent, route, r.rule, result.cluster, result.code.String())
		}

		if len(c.results) > 0 {
			// Also if it is 0, because increase() misses a series' first value.
			to <- prometheus.MustNewConstMetric(d.failures, prometheus.CounterValue, float64(c.failures),
				parent, route, r.rule)
		}

		counter(d.retries, c.retries, parent, route, r.rule)
		counter(d.in, c.in, parent, route, r.rule)
		counter(d.out, c.out, parent, route, r.rule)
		buckets := map[float64]uint64{}
		all := uint64(0)
		for i, n := range c.latency {
			all += n
			if i < len(routeBounds) {
				buckets[routeBounds[i].Seconds()] = all
			}
		}

		if all > 0 {
			to <- withExemplars(prometheus.MustNewConstHistogram(d.duration, all, c.total.Seconds(),
				buckets, parent, route, r.rule), c.exemplars)
		}
	}
}
