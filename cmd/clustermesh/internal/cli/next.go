package cli

import (
	"fmt"
	"regexp"

	"causeway/cmd/clustermesh/internal/render"
)

// next says what to type after a command that has done its work. It goes to standard error: programs that
// read the output don't get it.
func (con *Console) PrintNext(f render.Format, lines ...string) {
	if f != render.FormatTable {
		return
	}
	for _, line := range lines {
		fmt.Fprintf(con.Err, "next: %s\n", line)
	}
}

// plainWord is what a shell takes as it stands.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// typed is a context's name as it is typed, or a placeholder for one that would have to be quoted or was not given.
func ContextArg(context string) string {
	if plainWord.MatchString(context) {
		return context
	}
	return "THIS"
}

// HintsAfterInstall is what to type once a cluster has Causeway.
func HintsAfterInstall(context string) []string {
	return []string{
		"clustermesh install --context OTHER   # install Causeway in another cluster",
		fmt.Sprintf("clustermesh connect --context %s --to OTHER   # connect the two clusters", ContextArg(context)),
	}
}

// HintsAfterConnect is what to type once clusters are joined.
func HintsAfterConnect(context string) []string {
	return []string{
		"kubectl annotate service NAME service.cilium.io/global=true   # in both clusters, to make a Service global",
		fmt.Sprintf("clustermesh top --context %s   # watch clusters, connections and problems", ContextArg(context)),
	}
}
