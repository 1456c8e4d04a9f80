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
)

var (
	flagInProse = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`(pass )?` + flagPattern) })
	command     = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`([Rr]un )?` + cliUpgrade + `(?: --context [\w.-]+)?(?: ` + flagPattern + `)?`)
	})
)

// rewordCommands replaces each "clustermesh upgrade" in a message with its equivalent
// for Helm. It leaves the flags of other commands alone.
func rewordCommands(text string) string {
	if !strings.Contains(text, cliUpgrade) {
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

// Reword words the installer's own messages and option descriptions for Helm. Every flag
// in them is one of "clustermesh install". Other packages use an [Upgrade].
func Reword(text string) string {
	text = flagInProse().ReplaceAllStringFunc(rewordCommands(text), func(match string) string {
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
	value := installopt.ByFlag(flag).Value
	switch {
	case wildcard != "":
		return value[:strings.LastIndexByte(value, '.')+1] + "*" + colon, value != ""
	case argument == "" && colon != "":
		return value + colon, value != ""
	}

	text, ok = assignment(flag, argument)
	return text + colon, ok
}
