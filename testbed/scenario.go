package testbed

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Scenario is a sequence of actions on a test-bed and their expected results.
// Its file has one step per line; see docs/develop/testing.md#scenarios.
type Scenario struct {
	// Name of the file, for messages.
	Name  string
	Setup Setup
	steps []step
	// timeScale multiplies all deadlines, for busy machines. Zero leaves them unchanged.
	timeScale int
}

// bound returns the effective limit for a duration in the scenario.
func (s *Scenario) bound(d time.Duration) time.Duration {
	return d*time.Duration(max(1, s.timeScale)) + s.Setup.extraTime()
}

// Setup describes the test-bed that a scenario needs. Scenarios with equal
// setups can share one.
type Setup struct {
	Clusters string // space-separated names
	Nodes    int    // per cluster
	Service  string // with a server on every node, and a client in every cluster
	// SameRanges is as in [Options]. Files cannot set it, because every scenario
	// must pass either way.
	SameRanges bool
	// Network is as in [Options]. One without pod CIDRs requires SameRanges.
	Network Network
	// Transit gives all clusters the same node addresses, behind NAT routers. The
	// second one only dials out, and the others have load balancers.
	Transit bool
	// Distance is as in [Options]. It extends every deadline by four RTTs.
	Distance Distance
}

// Steps returns how many steps there are.
func (s *Scenario) Steps() int { return len(s.steps) }

// mode selects when a step's conditions are checked.
type mode int

const (
	doing    mode = iota // no conditions, an action
	now                  // once
	within               // until they hold, with a deadline from the last action
	lasting              // continuously for a duration
	fromHere             // continuously until upToHere or the end
	upToHere
)

// step is a line of a scenario.
type step struct {
	line int
	text string
	mode mode
	// duration of within and lasting.
	duration   time.Duration
	action     action
	conditions []condition
}

// StepError describes a failed scenario step, with its expected and actual state.
type StepError struct {
	File string
	Line int
	// Step is the line's text.
	Step string
	// Actual is the observed state. It is empty if Err kept the step from running.
	Actual string
	Err    error
}

func (e *StepError) Error() string {
	if e.Err != nil {
		return fmt.Sprintf("%s:%d: %s: %v", e.File, e.Line, e.Step, e.Err)
	}
	return fmt.Sprintf("%s:%d: expected %q, but %s", e.File, e.Line, e.Step, e.Actual)
}

func (e *StepError) Unwrap() error { return e.Err }

// ParseScenario parses a scenario. name is used only in messages, and soak
// selects the longer durations. Errors give the line and the expected syntax.
func ParseScenario(name string, text []byte, soak bool) (*Scenario, error) {
	p := &parser{scenario: &Scenario{Name: name}, soak: soak}
	number := 0
	for line := range strings.Lines(string(text)) {
		number++
		if err := p.line(number, line); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", name, number, err)
		}
	}
	if err := p.missing(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return p.scenario, nil
}

// parser reads a scenario line by line.
type parser struct {
	scenario *Scenario
	soak     bool
}

// soakDuration matches a step's alternative duration: "15s, or 10m in a soak".
var soakDuration = regexp.MustCompile(`(\S+), or (\S+) in a soak`)

func (p *parser) line(number int, text string) error {
	words, err := splitWords(text)
	if err != nil || len(words) == 0 {
		return err
	}
	told := strings.Join(words, " ")
	if words, err = p.choose(told); err != nil {
		return err
	}
	if declared, err := p.declare(words); declared {
		return err
	}
	if err := p.missing(); err != nil {
		return err
	}
	st, err := p.step(words)
	st.line = number
	st.text = told
	p.scenario.steps = append(p.scenario.steps, st)
	return err
}

// choose takes one of two durations where a line has both.
func (p *parser) choose(text string) ([]string, error) {
	for _, m := range soakDuration.FindAllStringSubmatch(text, -1) {
		for _, d := range m[1:] {
			if _, err := parseDuration(strings.TrimSuffix(d, ":")); err != nil {
				return nil, err
			}
		}
	}
	take := "$1"
	if p.soak {
		take = "$2"
	}
	return splitWords(soakDuration.ReplaceAllString(text, take))
}

// declare parses a setup line. It returns false for any other line.
func (p *parser) declare(words []string) (bool, error) {
	s := &p.scenario.Setup
	var err error
	switch words[0] {
	case "clusters":
		s.Clusters = strings.Join(words[1:], " ")
		if len(words) == 1 {
			err = errors.New("specify the clusters, for example: clusters east west")
		}
	case "nodes":
		if len(words) == 2 {
			s.Nodes, err = strconv.Atoi(words[1])
		}
		if err != nil || s.Nodes < 1 {
			err = errors.New("specify the number of nodes per cluster, for example: nodes 3")
		}
	case "service":
		if len(words) != 5 || strings.Join(words[2:], " ") != "on every node" {
			return true, errors.New("expected: service NAME on every node")
		}
		s.Service = words[1]
		err = validateName("service", s.Service, maxPodName)
	default:
		return false, nil
	}
	if len(p.scenario.steps) > 0 {
		err = fmt.Errorf("%q describes the test-bed and must precede all steps", words[0])
	}
	return true, err
}

// missing reports an incomplete setup.
func (p *parser) missing() error {
	s := p.scenario.Setup
	for what, lacks := range map[string]bool{"clusters NAME…": s.Clusters == "", "nodes N": s.Nodes == 0, "service NAME on every node": s.Service == ""} {
		if lacks {
			return fmt.Errorf("the test-bed is not described: add %q before the first step", what)
		}
	}
	o := Options{Clusters: s.clusters(), Nodes: s.Nodes}
	l, err := newLayout(ScenarioDir)
	if err != nil {
		return err
	}
	return o.validate(l)
}

func (s *Setup) clusters() []string { return strings.Fields(s.Clusters) }

// step parses a step line.
func (p *parser) step(words []string) (st step, err error) {
	text := strings.Join(words, " ")
	prefix, rest, expects := strings.Cut(text, ": ")
	lead := strings.Fields(prefix)
	switch {
	case text == "up to here":
		return step{mode: upToHere}, p.checkOpen()
	case expects && prefix == "from here on":
		st.mode = fromHere
	case expects && len(lead) == 2 && lead[0] == "within":
		st.mode = within
	case expects && len(lead) == 2 && lead[0] == "for":
		st.mode = lasting
	default:
		return p.plain(words)
	}
	if st.mode != fromHere {
		if st.duration, err = parseDuration(lead[1]); err != nil {
			return st, err
		}
	}
	st.conditions, err = p.conditions(rest)
	if err == nil && slices.ContainsFunc(st.conditions, func(c condition) bool { return c.needs&readTraffic != 0 }) {
		err = errors.New("requests are counted after the traffic stops: put this condition, without a time, after: stop traffic")
	}
	return st, err
}

func (p *parser) checkOpen() error {
	for _, st := range slices.Backward(p.scenario.steps) {
		switch st.mode {
		case fromHere:
			return nil
		case upToHere:
			return errors.New(`there is no "from here on:" above for this step to end`)
		}
	}
	return errors.New(`there is no "from here on:" above for this step to end`)
}

// plain parses an action, or conditions that are checked once.
func (p *parser) plain(words []string) (st step, err error) {
	if isPhrase(actions, words) {
		st.action, err = parsePhrase(actions, words, &p.scenario.Setup)
		return st, err
	}
	st.mode = now
	st.conditions, err = p.conditions(strings.Join(words, " "))
	return st, err
}

// conditions parses a list separated by ";".
func (p *parser) conditions(text string) (list []condition, err error) {
	for _, part := range splitConditions(text) {
		words, err := splitWords(part)
		if err != nil {
			return nil, err
		}
		if len(words) == 0 {
			return nil, errors.New(`a condition is missing next to ";" or ":"`)
		}
		c, err := parsePhrase(conditions, words, &p.scenario.Setup)
		if err != nil {
			return nil, err
		}
		c.text = strings.Join(words, " ")
		list = append(list, c)
	}
	return list, nil
}
