package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"causeway/testbed/internal/bedtest"
	"causeway/testbed/internal/trend"
)

// soakWarmUp is the least warm-up after which growth is a leak: flow histories,
// tombstones and unused identities are kept for up to 16 minutes.
const soakWarmUp = 20 * time.Minute

var soakTolerances = map[string]trend.Tolerance{
	"MiB":        {Absolute: 4, Fraction: 0.1},
	"files":      {Absolute: 6, Fraction: 0.05},
	"goroutines": {Absolute: 8, Fraction: 0.05},
	"entries":    {Absolute: 16, Fraction: 0.15},
}

// soakFloors are the rises from one sixth of the judged period to the next that count
// as noise, even if they never pause.
var soakFloors = map[string]trend.Tolerance{
	"MiB":        {Absolute: 0.2},
	"files":      {},
	"goroutines": {Absolute: 1},
	"entries":    {Absolute: 1, Fraction: 0.01},
}

// soakLRUs are tables of a fixed size that only evict when they are full, so they
// grow with each new identity.
var soakLRUs = []string{"resource flow-summaries", "resource policy-history", "resource policy-denials"}

// soakSeries names a measurement of a process or a table.
type soakSeries struct{ place, of, unit string }

func (s soakSeries) String() string { return s.unit + "\t" + s.place + "\t" + s.of }

// soakUsage samples the tables, and the processes that no event restarts.
type soakUsage struct {
	*soakBed
	sampled time.Duration
	series  map[soakSeries][]trend.Sample
	// pids has the lasting processes of each place.
	pids map[string]map[string]int
}

func newSoakUsage(s *soakBed) *soakUsage {
	u := &soakUsage{soakBed: s, series: map[soakSeries][]trend.Sample{}, pids: map[string]map[string]int{}}
	u.sample()
	return u
}

// sample measures everything, unless it has just done so.
func (u *soakUsage) sample() {
	if u.sampled > 0 && u.journal.now()-u.sampled < max(*soakDuration/300, 15*time.Second) {
		return
	}
	u.sampled = u.journal.now()
	for _, place := range soakHosts {
		u.journal.check("sample", place, func() error { return errors.Join(u.sampleProcesses(place), u.sampleAgent(place)) })
	}
	u.journal.check("sample", "north/kvstore", func() error {
		return errors.Join(u.sampleProcesses("north/kvstore"), u.sampleEtcd("north"))
	})
}

func (u *soakUsage) record(series soakSeries, value float64) {
	if !slices.Contains(soakRestarts[series.of], series.place) {
		u.series[series] = append(u.series[series], trend.Sample{At: u.sampled, Value: value})
	}
}

// sampleProcesses fails if a process has restarted by itself, which would hide a leak.
func (u *soakUsage) sampleProcesses(place string) error {
	cgroup := strings.Replace(place, soakVM, "_machines/"+soakVM, 1)
	pids := map[string]int{}
	for _, d := range daemonsIn(filepath.Join(mustState(u.T, u.bed).CgroupRoot, cgroup)) {
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", d.pid))
		if err != nil || slices.Contains(soakRestarts[d.command], place) {
			continue
		}
		pids[d.command] = d.pid
		u.record(soakSeries{place, d.command, "files"}, float64(len(files)))
		u.record(soakSeries{place, d.command, "MiB"}, d.mebibytes(u.T, "RssAnon"))
	}
	before := u.pids[place]
	u.pids[place] = pids
	if len(pids) == 0 || (before != nil && !maps.Equal(before, pids)) {
		return fmt.Errorf("the processes were %v, and are %v", before, pids)
	}
	return nil
}

func (u *soakUsage) sampleAgent(place string) error {
	out, err := u.agentMetrics(place)
	if err != nil {
		return err
	}
	return u.recordMetrics(place, "agent", strings.NewReader(out))
}

// agentMetrics avoids the CLI where it can, which takes seconds on a busy machine.
func (u *soakUsage) agentMetrics(place string) (string, error) {
	if place == soakVM {
		return u.hosts.attempt(place, "", "clustermesh metrics")
	}
	agent := u.bed.Client(splitPlace(place))
	defer agent.Close()
	var out strings.Builder
	err := agent.Metrics(u.Context(), &out)
	return out.String(), err
}

func (u *soakUsage) sampleEtcd(cluster string) error {
	c, _ := clusterOf(mustState(u.T, u.bed), cluster)
	client, url, err := u.bed.Internals().KVStoreHTTP(c)
	if err != nil {
		return err
	}
	defer client.CloseIdleConnections()
	client.Timeout = soakTimeout
	response, err := client.Get(url + "/metrics")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	return u.recordMetrics(cluster+"/kvstore", "kvstore", response.Body)
}

func (u *soakUsage) recordMetrics(place, process string, text io.Reader) error {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(text)
	if err != nil || families["go_goroutines"] == nil {
		return errors.Join(errors.New("the metrics lack go_goroutines"), err)
	}
	sums := map[soakSeries]float64{}
	for name, kind := range map[string]soakSeries{
		"go_goroutines":                  {place, process, "goroutines"},
		"causeway_l7_goroutines":         {place, "proxy", "goroutines"},
		"causeway_gateway_goroutines":    {place, "gateway", "goroutines"},
		"causeway_resource_used":         {place, "resource", "entries"},
		"causeway_map_entries":           {place, "map", "entries"},
		"causeway_table_rows":            {place, "table", "entries"},
		"etcd_debugging_mvcc_keys_total": {place, "keys", "entries"},
	} {
		for _, metric := range families[name].GetMetric() {
			series := kind
			for _, label := range metric.GetLabel() {
				if label.GetName() == kind.of {
					series.of += " " + label.GetValue()
				}
			}
			sums[series] += metric.GetGauge().GetValue()
		}
	}
	for series, sum := range sums {
		u.record(series, sum)
	}
	return nil
}

// totals sums up the latest sample, and saves all samples with the run's results.
func (u *soakUsage) totals() string {
	var lines strings.Builder
	sums := map[string]float64{}
	for series, samples := range u.series {
		sums[series.unit] += samples[len(samples)-1].Value
		for _, sample := range samples {
			fmt.Fprintf(&lines, "%v\t%.0f\t%.1f\n", series, sample.At.Seconds(), sample.Value)
		}
	}
	if results := os.Getenv("RESULTS"); results != "" {
		bedtest.WriteFile(u.T, filepath.Join(results, "soak.tsv"), lines.String())
	}
	return fmt.Sprintf("%.0f MiB, %.0f files, %.0f goroutines, %.0f table entries",
		sums["MiB"], sums["files"], sums["goroutines"], sums["entries"])
}

// judge prints the levels in the last two thirds of the run, and fails for growth.
func (u *soakUsage) judge(end time.Duration) {
	warmUp := end / 3
	constant := 0
	if warmUp < soakWarmUp {
		u.Logf("growth is not judged: caches are still filling in a run under %v", 3*soakWarmUp)
		return
	}
	var rows, failures []string
	for series, samples := range u.series {
		levels, levelsErr := trend.Measure(samples, warmUp, end)
		rises, risesErr := trend.Rises(samples, warmUp, end, soakFloors[series.unit])
		err := cmp.Or(levelsErr, risesErr)

		tolerance := soakTolerances[series.unit]
		verdict := ""
		switch {
		case err != nil:
			verdict = err.Error()
		case series.unit == "entries" && levels[0] == levels[1] && levels[1] == levels[2]:
			constant++
			continue
		case !tolerance.Flat(levels):
			verdict = "GROWS"
		case rises:
			verdict = "GROWS STEADILY"
		}
		row := fmt.Sprintf("%v\t%.0f\t%.0f\t%.0f\t%.0f\t", series, levels[0], levels[1], levels[2], tolerance.Limit(levels))
		if slices.Contains(soakLRUs, series.of) {
			verdict = "LRU, not judged"
		} else if verdict != "" {
			failures = append(failures, row+verdict)
		}
		rows = append(rows, row+cmp.Or(verdict, "flat"))
	}
	table := func(rows []string) string {
		slices.Sort(rows)
		return alignColumns(append([]string{"UNIT\tPLACE\tOF\tFIRST\tMIDDLE\tLAST\tLIMIT\tVERDICT"}, rows...))
	}
	u.Logf("medians of the thirds of the last %v, without %d constant tables:\n%s",
		(end - warmUp).Round(time.Second), constant, table(rows))
	if len(failures) > 0 {
		u.Errorf("not flat:\n%s", table(failures))
	}
}
