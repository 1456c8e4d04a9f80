package history

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// Recorded is a history from a file.
type Recorded struct {
	History
	// Outcome is the expected [Result.Outcome], from the lines that start with "#= ". It may be empty.
	Outcome string
}

// ReadFile reads a recorded history.
func ReadFile(path string) (r Recorded, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return r, err
	}

	for line := range strings.Lines(string(text)) {
		if expected, ok := strings.CutPrefix(line, outcomeMark); ok {
			r.Outcome += outcomeMark + expected
		}
	}
	r.History, err = Parse(string(text))
	return r, err
}

const outcomeMark = "#= "

// Outcome describes what east's nodes enforced in the end, and their backends.
func (r Result) Outcome() string {
	var text strings.Builder
	for _, node := range NodesOf("east") {
		var changed []string
		for fact, value := range r.Final[node].Facts {
			if rules := kinds[fact.Kind]; rules.exact && value != rules.initial {
				changed = append(changed, fmt.Sprintf("%s=%d", fact, value))
			}
		}
		slices.Sort(changed)
		fmt.Fprintf(&text, "%s%s has %s\n", outcomeMark, node, changed)

		for _, namespace := range Namespaces {
			var clusters []string
			for _, backend := range r.Final[node].Backends[namespace] {
				cluster, _, _ := strings.Cut(backend, "/")
				clusters = append(clusters, cluster)
			}
			fmt.Fprintf(&text, "%s%s sends %s to %s\n", outcomeMark, node, namespace, slices.Compact(clusters))
		}
	}
	return text.String()
}
