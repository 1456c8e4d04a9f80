// Package helmvalues words advice for the tool that manages a cluster: the flags of
// "clustermesh upgrade", or the values of the Helm chart.
//
// A message never spells an install flag. The installer's own messages name an option as a
// [Phrase], and those of a running installation as an [Upgrade]. Both become text when the
// message is formatted.
package helmvalues

import (
	"fmt"
	"strings"

	"causeway/internal/installopt"
)

// Upgrade is a change of the installation that a message recommends. The zero value is none.
type Upgrade struct {
	// flag names the option, without dashes. It and argument may be empty.
	flag, argument string
	// imperative is true if the text starts with a verb.
	imperative bool
}

// Option returns a noun phrase, such as "clustermesh upgrade --vxlan-port 4799" or "the
// Helm value vxlanPort=4799". The argument may be empty.
func Option(flag, argument string) Upgrade { return Upgrade{flag: flag, argument: argument} }

// Run is Option as an instruction, which starts with "run" or "set".
func Run(flag, argument string) Upgrade {
	return Upgrade{flag: flag, argument: argument, imperative: true}
}

// Reapply is the instruction to upgrade with the same options, which restores missing objects.
func Reapply() Upgrade { return Upgrade{imperative: true} }

// String words the upgrade for Helm while [Managed] is true or [WordForChart] is in effect,
// and otherwise for the CLI.
func (u Upgrade) String() string {
	if u == (Upgrade{}) {
		return ""
	}

	verb, object := u.phrase(forChart.Load() || Managed())
	if u.imperative {
		return verb + " " + object
	}
	return object
}

func (u Upgrade) phrase(helm bool) (verb, object string) {
	switch {
	case u.flag == "" && helm:
		return "run", "helm upgrade"
	case u.flag == "":
		return "run", cliUpgrade
	}

	// An option without a value, such as --new-authority, works for a Helm release too.
	if value, exists := assignment(u.flag, u.argument); helm && exists {
		return "set", "the Helm value " + value
	}
	return "run", strings.TrimSpace(cliUpgrade + " --" + u.flag + " " + u.argument)
}

const cliUpgrade = "clustermesh upgrade"

// assignment returns the equivalent of a flag and its argument, as Helm's --set takes it.
func assignment(flag, argument string) (text string, exists bool) {
	option := installopt.ByFlag(flag)
	_, isBool := option.Default.(bool)
	switch {
	case argument == "" && isBool:
		argument = "true"
	case flag == "transit":
		argument = map[string]string{"loadbalancer": "LoadBalancer", "nodeport": "NodePort"}[argument]
	}

	text = option.Value
	if argument != "" {
		text += "=" + argument
	}
	return text, option.Value != ""
}

// Errorf returns an error that is formatted whenever it is read. A sentinel that names a
// [Phrase] or an [Upgrade] needs that, because it is made before the wording is known.
func Errorf(format string, args ...any) error { return &lateError{format: format, args: args} }

type lateError struct {
	format string
	args   []any
}

func (e *lateError) Error() string { return fmt.Sprintf(e.format, e.args...) }
