package dnsfeed

import "github.com/prometheus/client_golang/prometheus"

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("causeway_global_dns_"+name, help, labels, nil)
}

var (
	namesDesc = desc("names", "Host names that global DNS serves.")
	upDesc    = desc("server_up", "1 if this node's DNS server runs and has the host names, otherwise 0.")

	responsesDesc = desc("responses_total", "Responses of this node's DNS server.", "rcode")
	answersDesc   = desc("answers_total", "Responses that named a cluster's address.", "backend_cluster")
	limitedDesc   = desc("rate_limited_total",
		"UDP queries over the rate limit (dropped, truncated), and TCP connections over a limit (rejected).", "action")
	failingDesc = desc("failing_probes", "Public addresses that this node's DNS server cannot connect to.")
)

// rcodes are those that the server responds with. It is not trusted with labels.
var rcodes = []string{"NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "BADVERS"}

// Describe implements [prometheus.Collector].
func (f *Feed) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{namesDesc, upDesc, responsesDesc, answersDesc, limitedDesc, failingDesc} {
		out <- d
	}
}

// Collect implements [prometheus.Collector].
func (f *Feed) Collect(out chan<- prometheus.Metric) {
	f.mu.Lock()
	status := f.status
	connected := f.connected
	clusters := f.clustersLocked()
	served := 0
	for _, r := range f.names {
		if r.Record != nil {
			served++
		}
	}
	f.mu.Unlock()

	gauge := func(d *prometheus.Desc, value int) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(value))
	}
	counter := func(d *prometheus.Desc, value uint64, label string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(value), label)
	}
	gauge(namesDesc, served)
	if f.cfg.Listen == "" {
		return
	}
	if status.Fed {
		gauge(upDesc, 1)
	} else {
		gauge(upDesc, 0)
	}
	if !connected {
		return
	}
	gauge(failingDesc, len(status.Failing))
	for _, rcode := range rcodes {
		counter(responsesDesc, status.Responses[rcode], rcode)
	}
	for cluster := range clusters {
		counter(answersDesc, status.Answers[cluster], cluster)
	}
	counter(limitedDesc, status.Dropped, "dropped")
	counter(limitedDesc, status.Truncated, "truncated")
	counter(limitedDesc, status.Rejected, "rejected")
}
