package main

import (
	"fmt"
	"regexp"
)

// next says what to type after a command that has done its work. It goes to standard error: programs that
// read the output don't get it.
func (con *console) next(f format, lines ...string) {
	if f != formatTable {
		return
	}
	for _, line := range lines {
		fmt.Fprintf(con.err, "next: %s\n", line)
	}
}

// plainWord is what a shell takes as it stands.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// typed is a context's name as it is typed, or a placeholder for one that would have to be quoted or was not given.
func typed(context string) string {
	if plainWord.MatchString(context) {
		return context
	}
	return "THIS"
}

// nextOfInstall is what to type once a cluster has Causeway.
func nextOfInstall(context string) []string {
	return []string{
		"clustermesh install --context OTHER   # install Causeway in another cluster",
		fmt.Sprintf("clustermesh connect --context %s --to OTHER   # connect the two clusters", typed(context)),
	}
}

// nextOfConnect is what to type once clusters are joined.
func nextOfConnect(context string) []string {
	return []string{
		"kubectl annotate service NAME service.cilium.io/global=true   # in both clusters, to make a Service global",
		fmt.Sprintf("clustermesh top --context %s   # watch clusters, connections and problems", typed(context)),
	}
}
