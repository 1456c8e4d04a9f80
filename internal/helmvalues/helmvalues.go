// Package helmvalues rewords messages for a cluster that Helm manages. Other
// packages name the flags of "clustermesh install" and "clustermesh upgrade",
// and it replaces them with the chart's values.
package helmvalues

import (
	"cmp"
	"regexp"
	"strings"
	"sync"

	"causeway/internal/installopt"
)

const (
	// flagPattern matches a flag, its argument if that is not prose, and a colon.
	flagPattern = `--([a-z0-9]+(?:-[a-z0-9]+)*)(-\*)?` +
		`(?:=(\w+)| ([0-9]+|N|cni|chained|on|all|loadbalancer|nodeport)\b)?(:)?`
	upgrade = "clustermesh upgrade"
)

var (
	flagInProse = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`(pass )?` + flagPattern) })
	command     = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`([Rr]un )?` + upgrade + `(?: --context [\w.-]+)?(?: ` + flagPattern + `)?`)
	})
)

// Advice replaces each "clustermesh upgrade" in a message with its equivalent
// for Helm. It leaves the flags of other commands alone.
func Advice(text string) string {
	if !strings.Contains(text, upgrade) {
		return text
	}
	return command().ReplaceAllStringFunc(text, func(match string) string {
		m := command().FindStringSubmatch(match)
		if m[2] == "" {
			return m[1] + "helm upgrade"
		}
		value, ok := setting(m[2:])
		if !ok {
			return match
		}
		return map[string]string{"run ": "set ", "Run ": "Set "}[m[1]] + "the Helm value " + value
	})
}

// Reword is Advice for the installer's own messages, in which every flag is one
// of "clustermesh install".
func Reword(text string) string {
	text = flagInProse().ReplaceAllStringFunc(Advice(text), func(match string) string {
		m := flagInProse().FindStringSubmatch(match)
		value, ok := setting(m[2:])
		switch {
		case !ok:
			return match
		case m[1] != "":
			return "set " + value
		}
		return value
	})
	return strings.NewReplacer(
		"uninstall with --purge", "run helm uninstall and clustermesh uninstall --purge",
		"run clustermesh uninstall without --purge", "run helm uninstall",
		"with the value of", "to the value of", "with one of", "to one of", "pass other", "set other",
	).Replace(text)
}

// setting formats the submatches of flagPattern as a value.
func setting(m []string) (text string, ok bool) {
	flag := m[0]
	wildcard := m[1]
	argument := cmp.Or(m[2], m[3])
	colon := m[4]
	option := installopt.ByFlag(flag)
	value := option.Value
	ok = option.Value != ""
	_, isBool := option.Default.(bool)
	switch {
	case wildcard != "":
		return value[:strings.LastIndexByte(value, '.')+1] + "*" + colon, ok
	case argument == "" && colon == "" && isBool:
		argument = "true"
	case flag == "transit":
		argument = map[string]string{"loadbalancer": "LoadBalancer", "nodeport": "NodePort"}[argument]
	}
	if argument != "" {
		value += "=" + argument
	}
	return value + colon, ok
}
