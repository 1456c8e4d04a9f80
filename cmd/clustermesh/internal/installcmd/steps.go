package installcmd

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/install/progress"
)

// dryRunActions holds a dry run's wording for each action.
var dryRunActions = map[string]string{progress.Created: "would create", progress.Configured: "would change", progress.Deleted: "would delete"}

// reportSteps prints the action taken on each object, or with dry the planned action.
func (ins installer) reportSteps(f render.Format, dry bool) func(progress.Step) {
	p := ins.Printer()
	width := len(progress.Configured)
	if dry {
		width = len(dryRunActions[progress.Created])
	}
	return func(s progress.Step) {
		if f != render.FormatTable {
			_ = render.Encode(ins.Out, f, s, true)
			return
		}
		color := map[string]string{progress.Unchanged: render.Faint, progress.Waiting: render.Faint, progress.Ready: render.Green, progress.Deleted: render.Yellow}[s.Did]
		text := ""
		if s.Text != "" {
			text = "  " + render.Printable(s.Text)
		}
		did := s.Did
		if dry {
			did = cmp.Or(dryRunActions[did], did)
		}

		line := fmt.Sprintf("%s  %s%s\n", p.Paint(color, render.Pad(did, width)), render.Printable(s.Object), text)
		p.Printf("%s", line)
		if s.Warns || s.Did == progress.Warning {
			ins.CopyWarning(line)
		}
	}
}

// reportStages is reportSteps that folds the objects of each stage, unless the user has asked
// for details. Call flush when the work has ended, also after a failure.
func (ins installer) reportStages(f render.Format, dry bool) (report func(progress.Step), flush func()) {
	say := ins.reportSteps(f, dry)
	if dry || f != render.FormatTable || ins.Detailed() {
		return say, func() {}
	}

	s := newStages(say)
	return s.report, s.flush
}

// reportInOneLine is reportStages for a hook's log, which Helm 4 prints as one quoted string.
func (ins installer) reportInOneLine() (report func(progress.Step), flush func()) {
	var warnings, others []string
	s := newStages(func(s progress.Step) {
		text := s.Object
		if s.Text != "" {
			text += " (" + strings.TrimPrefix(s.Text, "warning: ") + ")"
		}

		switch {
		case s.Warns || s.Did == progress.Warning:
			warnings = append(warnings, "WARNING: "+text)
		case s.Did != progress.Waiting:
			others = append(others, s.Did+" "+text)
		}
	})

	return s.report, func() {
		s.flush()
		if all := slices.Concat(warnings, others); len(all) > 0 {
			fmt.Fprintln(ins.Out, render.Printable(strings.Join(all, ". ")))
		}
	}
}

const (
	// maxListed is the most objects with one outcome that a stage lists by name.
	maxListed = 5
	// countInterval is how often a wait is shown if only its numbers change.
	countInterval = 15 * time.Second
)

// stages folds steps. A stage ends when the installer waits for something.
type stages struct {
	say func(progress.Step)
	// groups has the current stage's steps that may be folded, by their summary.
	groups [][]progress.Step
	// waits has what was last shown of each wait, and when.
	waits map[string]shownWait
}

type shownWait struct {
	pattern string
	at      time.Time
}

func newStages(say func(progress.Step)) *stages {
	return &stages{say: say, waits: map[string]shownWait{}}
}

var numbers = regexp.MustCompile(`[0-9]+`)

func (s *stages) report(step progress.Step) {
	switch {
	case foldedAs(step) != "":
		i := slices.IndexFunc(s.groups, func(g []progress.Step) bool { return g[0].Did == step.Did && g[0].Text == step.Text })
		if i < 0 {
			s.groups = append(s.groups, []progress.Step{step})
		} else {
			s.groups[i] = append(s.groups[i], step)
		}
	case step.Did == progress.Waiting:
		s.flush()
		last := s.waits[step.Object]
		pattern := numbers.ReplaceAllString(step.Text, "0")
		if pattern != last.pattern || time.Since(last.at) >= countInterval {
			s.waits[step.Object] = shownWait{pattern, time.Now()}
			s.say(step)
		}
	case step.Did == progress.Ready:
		s.flush()
		s.say(step)
	default:
		s.say(step)
	}
}

// foldedAs returns the noun by which a step is counted, or "" if it must be shown.
func foldedAs(s progress.Step) string {
	switch {
	case s.Warns:
		return ""
	case s.Did == progress.Left && strings.HasPrefix(s.Object, "CustomResourceDefinition "):
		return "CustomResourceDefinition"
	case s.Text == "" && slices.Contains([]string{progress.Created, progress.Configured, progress.Unchanged, progress.Deleted}, s.Did):
		return "object"
	}
	return ""
}

func (s *stages) flush() {
	for _, group := range s.groups {
		summary := group[0]
		if len(group) <= maxListed && summary.Did != progress.Unchanged {
			for _, step := range group {
				s.say(step)
			}
			continue
		}

		summary.Object = render.Plural(len(group), foldedAs(summary))
		if summary.Text != "" {
			summary.Text = "each: " + summary.Text
		}
		s.say(summary)
	}
	s.groups = nil
}
