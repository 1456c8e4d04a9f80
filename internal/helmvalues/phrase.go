package helmvalues

import (
	"cmp"
	"fmt"
	"sync/atomic"

	"causeway/internal/installopt"
)

// forChart is whether this process is the chart's setup Job.
var forChart atomic.Bool

// WordForChart makes every [Phrase] and [Upgrade] in this process name Helm values, until
// restore is called. The chart's setup Job calls it before it runs the installer's checks.
func WordForChart() (restore func()) {
	before := forChart.Swap(true)
	return func() { forChart.Store(before) }
}

// A Phrase is a part of an installer's message that the CLI and the chart's setup Job word
// differently. Format it with %s.
type Phrase struct{ cli, helm string }

// String returns the CLI's wording, unless [WordForChart] is in effect.
func (p Phrase) String() string {
	if forChart.Load() {
		return p.helm
	}
	return p.cli
}

// Name names an option by its flag, without dashes: "--pod-cidr" or "podCIDRs". A flag that
// has no Helm value stands for itself.
func Name(flag string) Phrase {
	return Phrase{cli: "--" + flag, helm: cmp.Or(installopt.ByFlag(flag).Value, "--"+flag)}
}

// Setting is an option with an argument: "--mode chained" or "mode=chained". A boolean
// reads "--standby" or "standby=true", and "--standby=false" or "standby=false".
func Setting(flag string, argument any) Phrase {
	p := Name(flag)
	text := fmt.Sprint(argument)

	switch argument {
	case true:
	case false:
		p.cli += "=false"
	default:
		p.cli += " " + text
	}

	p.helm += "=" + text
	return p
}

// Pass tells the user to give an option: "pass --mode chained" or "set mode=chained".
func Pass(option Phrase) Phrase {
	return Phrase{cli: "pass " + option.cli, helm: "set " + option.helm}
}

// PassWith is [Pass] before a description of the argument: "pass --pod-cidr with" or
// "set podCIDRs to".
func PassWith(flag string) Phrase {
	p := Pass(Name(flag))
	return Phrase{cli: p.cli + " with", helm: p.helm + " to"}
}

// Either has both wordings of any other advice.
func Either(cli, helm string) Phrase { return Phrase{cli: cli, helm: helm} }
