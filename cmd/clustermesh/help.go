package main

import (
	"fmt"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Help is as wide as the terminal, within these limits in columns.
const (
	minHelpWidth = 60
	helpWidth    = 100
)

// agentFlags are the global flags that select an agent.
var agentFlags = []string{"context", "all-contexts", "kubeconfig", "node", "dir", "socket"}

// commonCommands are the first help screen. --help-all lists every command.
var commonCommands = []struct{ title, names string }{
	{"Install:", "install upgrade uninstall migrate join"},
	{"Connect clusters:", "connect token peers disconnect"},
	{"Inspect and manage:", "status top ui events service policy drain"},
	{"Troubleshoot:", "troubleshoot observe connectivity bundle"},
	{"Try it on this machine:", "demo"},
}

// A helpPage replaces cobra's help, which does not wrap its text, and lists global
// flags even where they have no effect.
type helpPage struct {
	cmd   *cobra.Command
	width int
	text  strings.Builder
}

func printHelp(e *cli.Env, c *cobra.Command) {
	h := &helpPage{cmd: c, width: helpWidth}
	if e.Terminal && e.Width != nil && e.Width() > 0 {
		h.width = min(max(e.Width(), minHelpWidth), helpWidth)
	}

	h.addIntroduction()
	if common, short := cli.ShortHelp(c); short {
		h.addCommon(common)
	} else {
		h.addAll()
	}
	fmt.Fprint(c.OutOrStdout(), h.text.String())
}

func (h *helpPage) section(title, text string) {
	if text != "" {
		fmt.Fprintf(&h.text, "\n%s\n%s\n", title, strings.TrimRight(text, "\n"))
	}
}

func (h *helpPage) addIntroduction() {
	c := h.cmd
	description := c.Long
	if description == "" {
		description = c.Short
	}
	h.text.WriteString(h.reflow(strings.TrimSpace(description)) + "\n")

	usage := ""
	if c.Runnable() {
		usage = "  " + c.UseLine() + "\n"
	}
	if c.HasAvailableSubCommands() {
		usage += "  " + c.CommandPath() + " [command]\n"
	}
	h.section("Usage:", usage)

	if len(c.Aliases) > 0 {
		h.section("Aliases:", "  "+c.NameAndAliases())
	}
	h.section("Examples:", c.Example)
}

// reflow rewraps the paragraphs that are too wide. Those with indented lines are
// tables or lists, and keep their layout.
func (h *helpPage) reflow(text string) string {
	paragraphs := strings.Split(text, "\n\n")
	for i, paragraph := range paragraphs {
		lines := strings.Split(paragraph, "\n")
		tooWide := slices.ContainsFunc(lines, func(line string) bool { return len([]rune(line)) > h.width })
		indented := slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, " ") })
		if tooWide && !indented {
			paragraphs[i] = strings.Join(render.Wrap(strings.Join(lines, " "), h.width), "\n")
		}
	}
	return strings.Join(paragraphs, "\n\n")
}

// addCommon lists the most used commands and flags, and how to see the others.
func (h *helpPage) addCommon(flagNames []string) {
	c := h.cmd
	if !c.HasParent() {
		h.addCommonCommands()
	}

	common := pflag.NewFlagSet("", pflag.ContinueOnError)
	common.SortFlags = false
	for _, name := range flagNames {
		common.AddFlag(c.Flag(name))
	}
	h.section("Common flags:", common.FlagUsagesWrapped(h.width))

	if c.HasParent() {
		fmt.Fprintf(&h.text, "\nUse \"%s --help-all\" for all flags.\n", c.CommandPath())
		return
	}
	h.text.WriteString("\nUse \"clustermesh --help-all\" for all commands, such as gateway and rollback.\n")
	h.text.WriteString("Use \"clustermesh COMMAND --help\" for more information about a command.\n")
}

func (h *helpPage) addCommonCommands() {
	for _, group := range commonCommands {
		var commands []*cobra.Command
		for name := range strings.FieldsSeq(group.names) {
			if c, _, err := h.cmd.Find([]string{name}); err == nil && !c.Hidden {
				commands = append(commands, c)
			}
		}
		h.section(group.title, h.commandList(commands, len("troubleshoot ")))
	}
}

func (h *helpPage) addAll() {
	c := h.cmd
	ungrouped := "Available Commands:"
	for _, group := range c.Groups() {
		h.addGroup(group.Title, group.ID)
		ungrouped = "Additional Commands:"
	}
	h.addGroup(ungrouped, "")

	h.section("Flags:", c.LocalFlags().FlagUsagesWrapped(h.width))
	h.section("Global Flags:", h.globalFlagUsages())
	if c.HasAvailableSubCommands() {
		fmt.Fprintf(&h.text, "\nUse \"%s [command] --help\" for more information about a command.\n", c.CommandPath())
	}
}

func (h *helpPage) addGroup(title, id string) {
	var commands []*cobra.Command
	padding := 0
	for _, sub := range h.cmd.Commands() {
		if sub.GroupID == id && (sub.IsAvailableCommand() || sub.Name() == "help") {
			commands = append(commands, sub)
			padding = sub.NamePadding()
		}
	}
	h.section(title, h.commandList(commands, padding))
}

func (h *helpPage) commandList(commands []*cobra.Command, padding int) string {
	var b strings.Builder
	for _, c := range commands {
		name := c.Name()
		for _, line := range render.Wrap(c.Short, h.width-padding-3) {
			fmt.Fprintf(&b, "  %-*s %s\n", padding, name, line)
			name = ""
		}
	}
	return b.String()
}

// globalFlagUsages describes the inherited flags that apply to the command. The
// others are still parsed, so that existing scripts keep working.
func (h *helpPage) globalFlagUsages() string {
	if !usesAgent(h.cmd) {
		for _, name := range agentFlags {
			flag := h.cmd.Root().PersistentFlags().Lookup(name)
			flag.Hidden = true
			defer func() { flag.Hidden = false }()
		}
	}
	return h.cmd.InheritedFlags().FlagUsagesWrapped(h.width)
}

// usesAgent reports whether c sends requests to an agent.
func usesAgent(c *cobra.Command) bool {
	switch {
	case !c.HasParent(), c.Name() == "authority":
		return false
	case c.Parent().Name() == "kvstore":
		return c.Name() != "init"
	}
	return c.GroupID == "join" || c.GroupID == "ask" || usesAgent(c.Parent())
}
