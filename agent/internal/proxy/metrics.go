package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"google.golang.org/protobuf/encoding/protodelim"
)

// proxyMetricsTimeout limits a scrape of one proxy, so that an unresponsive
// proxy does not fail the scrape of the agent's own metrics.
const proxyMetricsTimeout = 2 * time.Second

// Metrics returns metrics aggregated over all of the node's proxies.
func (p *Proxies) Metrics() []*dto.MetricFamily {
	families := map[string]*dto.MetricFamily{}
	for _, proc := range p.snapshot().all() {
		got, err := proc.admin.metrics()
		if err != nil {
			p.log.Debug("failed to scrape a proxy's metrics", "pid", proc.pid, "error", err)
			continue
		}
		for _, f := range got {
			if !strings.HasPrefix(f.GetName(), p.role.metricsPrefix) {
				continue
			}
			renameClusterLabel06(f)
			if known := families[f.GetName()]; known != nil {
				addMetrics(known, f)
			} else {
				families[f.GetName()] = f
			}
		}
	}
	var all []*dto.MetricFamily
	for _, f := range families {
		all = append(all, f)
	}
	// One inconsistent metric would fail the agent's whole response. Gather
	// returns the others.
	all, err := prometheus.Gatherers{
		prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return all, nil }),
	}.Gather()
	if err != nil {
		p.log.Debug("some of a proxy's metrics are invalid", "error", sanitize(err.Error()))
	}
	return all
}

func (a adminClient) metrics() (families []*dto.MetricFamily, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), proxyMetricsTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://proxy/metrics", http.NoBody)
	if err != nil {
		return nil, err
	}
	format := expfmt.NewFormat(expfmt.TypeProtoDelim) // which keeps exemplars
	req.Header.Set("Accept", string(format))
	resp, err := a.client().Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the proxy responded with %s", resp.Status)
	}
	// expfmt's decoder would allocate whatever size a message claims.
	for body := bufio.NewReader(io.LimitReader(resp.Body, maxReportBytes)); ; {
		f := new(dto.MetricFamily)
		switch err := (protodelim.UnmarshalOptions{MaxSize: maxReportBytes}).UnmarshalFrom(body, f); {
		case errors.Is(err, io.EOF):
			return families, nil
		case err != nil:
			return nil, err
		}
		families = append(families, f)
	}
}

// addMetrics adds one proxy's samples to another's.
func addMetrics(to, from *dto.MetricFamily) {
	byLabels := map[string]*dto.Metric{}
	for _, m := range to.Metric {
		byLabels[labelsOf(m)] = m
	}
	for _, m := range from.Metric {
		known := byLabels[labelsOf(m)]
		if known == nil {
			to.Metric = append(to.Metric, m)
			continue
		}
		if c := known.Counter; c != nil && c.Value != nil {
			*c.Value += m.Counter.GetValue()
		}
		if g := known.Gauge; g != nil && g.Value != nil {
			*g.Value += m.Gauge.GetValue()
		}
		if h := known.Histogram; h != nil && m.Histogram != nil {
			addHistogram(h, m.Histogram)
		}
	}
}

// addHistogram adds one histogram to another with the same buckets.
func addHistogram(to, from *dto.Histogram) {
	if len(to.Bucket) != len(from.Bucket) || to.SampleCount == nil || to.SampleSum == nil {
		return
	}
	*to.SampleCount += from.GetSampleCount()
	*to.SampleSum += from.GetSampleSum()
	for i, b := range to.Bucket {
		if b.CumulativeCount != nil {
			*b.CumulativeCount += from.Bucket[i].GetCumulativeCount()
		}
	}
}

func labelsOf(m *dto.Metric) string {
	var labels []string
	for _, l := range m.Label {
		labels = append(labels, l.GetName()+"\x00"+l.GetValue())
	}
	slices.Sort(labels)
	return strings.Join(labels, "\x01")
}
