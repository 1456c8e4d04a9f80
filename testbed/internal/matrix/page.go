package matrix

import (
	"fmt"
	"strings"
)

const introduction = `# Features by mode

<!-- Generated from testbed/internal/matrix by "go tool task gen". Do not edit. -->

A release test runs each feature in each [mode](#modes), and this table is generated from that
test's data. In a cell marked "no", the test checks that a user who tries the feature is told why.
A dash means not tested: the feature needs Kubernetes, or the primary plugin has its own.
[Platforms](platforms.md) lists the distributions, CNI plugins and kernels.
`

// Page returns the content of docs/use/support.md.
func Page() string {
	var page strings.Builder
	row := func(cells ...string) { fmt.Fprintf(&page, "| %s |\n", strings.Join(cells, " | ")) }
	table := func(before string, headings ...string) {
		page.WriteString(before + "\n")
		row(headings...)
		page.WriteString(strings.Repeat("|---", len(headings)) + "|\n")
	}

	headings := []string{"Feature"}
	for _, mode := range Modes {
		headings = append(headings, "`"+mode.Name+"`")
	}
	table(introduction, headings...)
	for _, check := range Checks {
		cells := []string{check.Feature}
		for _, mode := range Modes {
			cell := "yes"
			if i := GapAt(check.Name, mode.Name); i >= 0 {
				cell = fmt.Sprintf("**no** (%d)", i+1)
			} else if !IsTested(check.Name, mode.Name) {
				cell = "–"
			}
			cells = append(cells, cell)
		}
		row(cells...)
	}
	if len(Gaps) > 0 {
		page.WriteString("\n")
	}
	for i, gap := range Gaps {
		fmt.Fprintf(&page, "%d. %s\n", i+1, gap.Reason)
	}

	table("\n## Modes\n\nEach mode has two clusters of two nodes. Unless noted, they run without Kubernetes, and so\n"+
		"without kube-proxy. Combinations of modes are not part of this test.\n", "Mode", "Setup")
	for _, mode := range Modes {
		row("`"+mode.Name+"`", mode.Description)
	}

	table("\n## Checks\n\n"+
		"A client pod uses three backends: on its own node, on another node of its cluster, and in the other\n"+
		"cluster. To run the checks from a checkout, see [Testing](../develop/testing.md#support-matrix).\n",
		"Check", "Passes if")
	for _, check := range Checks {
		row("`"+check.Name+"`", check.Proof)
	}
	return page.String()
}
