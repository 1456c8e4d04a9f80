package sim

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"text/tabwriter"
)

// BenchmarkMeshes prints the model's results for each mesh size and loss rate.
func BenchmarkMeshes(b *testing.B) {
	for b.Loop() {
		rows, err := Run(b.Context(), Defaults())
		if err != nil {
			b.Fatal(err)
		}

		table := [][]string{{
			"NODES", "CLUSTERS", "LOSS", "VERDICT P50", "P99", "EVERYWHERE P50", "P99", "MISSED", "CLUSTER P99",
			"MSG/S", "B/S", "SPEAKER B/S", "B/CHANGE", "FALSE ACCUSED/H", "FALSE DEAD/DAY",
		}}
		for _, r := range rows {
			cluster := "-"
			if r.ClusterEverywhere != nil {
				cluster = seconds(r.ClusterEverywhere.P99)
			}
			table = append(table, []string{
				fmt.Sprint(r.Nodes), fmt.Sprint(r.Clusters), percent(r.Loss),
				seconds(r.Detected.P50), seconds(r.Detected.P99), seconds(r.Everywhere.P50), seconds(r.Everywhere.P99),
				percent(r.Missed), cluster,
				tenths(r.PacketsPerSecond), rounded(r.BytesPerSecond), rounded(r.SpeakerBytesPerSecond),
				rounded(r.BytesPerChange), scientific(r.FalseAccusationsPerHour), scientific(r.FalseQuarantinesPerDay),
			})
		}
		printTable(b, table)
	}
}

// BenchmarkRealMembers prints the model's results beside those of memberlist. It needs
// an idle machine, because members that are starved of CPU appear to have failed.
func BenchmarkRealMembers(b *testing.B) {
	o := Defaults()
	o.Nodes = []int{10, 20, 100}
	o.Loss = []float64{0, 0.05}
	o.Trials = 1000

	for b.Loop() {
		rows, err := Compare(b.Context(), o, 100)
		if err != nil {
			b.Fatal(err)
		}

		table := [][]string{{
			"POOL", "LOSS", "ENGINE", "DEATHS", "ACCUSED P50", "P99", "BY ALL P50", "P99", "MSG/S", "B/S", "FALSE ACCUSED/H",
		}}
		for _, r := range rows {
			table = append(table, []string{
				fmt.Sprint(r.Members), percent(r.Loss), r.Engine, fmt.Sprint(r.Deaths),
				seconds(r.Accused.P50), seconds(r.Accused.P99), seconds(r.AccusedByAll.P50), seconds(r.AccusedByAll.P99),
				tenths(r.PacketsPerSecond), rounded(r.BytesPerSecond), scientific(r.FalseAccusationsPerHour),
			})
		}
		printTable(b, table)
	}
}

// printTable bypasses the benchmark's log, which is cut after ten lines.
func printTable(b *testing.B, table [][]string) {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	for _, row := range table {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	if err := w.Flush(); err != nil {
		b.Fatal(err)
	}
}

func seconds(ms float64) string { return fmt.Sprintf("%.2f s", ms/1000) }
func percent(x float64) string  { return fmt.Sprintf("%.3g %%", 100*x) }
func tenths(x float64) string   { return fmt.Sprintf("%.1f", x) }
func rounded(x float64) string  { return fmt.Sprintf("%.0f", x) }

func scientific(x float64) string {
	if x == 0 {
		return "0"
	}
	return fmt.Sprintf("%.0e", x)
}
