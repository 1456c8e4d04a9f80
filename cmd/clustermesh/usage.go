package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/shell"
	"causeway/internal/spelling"
	"causeway/internal/upgrade"
	"causeway/internal/validate"
)

// explainUsage adds the likely command line, or else an example, to an error of
// the parser. c is the command that it has found in args.
func explainUsage(c *cobra.Command, args []string, err error) error {
	if !c.HasParent() && !c.Flags().Parsed() {
		return explainUnknownCommand(c, args, err)
	}

	if c.GroupID == "run" { // A pod's status shows this error.
		return err
	}

	unknownFlag, isUnknownFlag := errors.AsType[*pflag.NotExistError](err)
	if isUnknownFlag {
		if removed := upgrade.CheckFlag(unknownFlag.GetSpecifiedName()); removed != nil {
			return fmt.Errorf("%w\n%v", err, removed)
		}
	}

	var likely []string
	switch {
	case isUnknownFlag && commandName(c) == "flows" && slices.Contains([]string{"follow", "f", "watch", "w"}, unknownFlag.GetSpecifiedName()):
		likely = []string{commandText("observe --follow", givenFlags(c))}
	case isUnknownFlag:
		likely = withLikelyFlag(c, args, unknownFlag.GetSpecifiedName())
	case errors.As(err, new(argumentsError)):
		likely = withLikelyArguments(c, c.Flags().Args())
	}

	if len(likely) > 0 {
		return fmt.Errorf("%w\n%s", err, didYouMean(likely))
	}
	if example := firstExample(c); example != "" {
		return fmt.Errorf("%w\nExample (more in \"%s --help\"):\n  %s", err, c.CommandPath(), example)
	}
	return err
}

func didYouMean(lines []string) string {
	return "Did you mean this?\n  clustermesh " + strings.Join(lines, "\n  clustermesh ")
}

// explainUnknownCommand replaces cobra's suggestions, which lack the rest of the
// command line.
func explainUnknownCommand(root *cobra.Command, args []string, err error) error {
	message, _, _ := strings.Cut(err.Error(), "\n")
	i := slices.IndexFunc(args, func(arg string) bool { return strings.Contains(message, fmt.Sprintf("command %q", arg)) })
	if i < 0 {
		return err
	}
	typed := args[i]
	others := slices.Concat(args[i+1:], args[:i])

	var likely []string
	for _, name := range similarNames(root, typed) {
		likely = append(likely, commandText(name, others))
	}

	// kubectl puts a verb first, and Cilium's CLI "clustermesh".
	if slices.Contains([]string{"get", "list", "show", "clustermesh"}, typed) {
		if c, _, err := root.Find(others); err == nil && c.HasParent() {
			likely = []string{strings.Join(others, " ")}
		}
	}

	if len(likely) == 0 {
		return fmt.Errorf("%s: see clustermesh --help", message)
	}
	return fmt.Errorf("%s\n%s", message, didYouMean(likely))
}

// similarNames returns the subcommands that a mistyped word may stand for.
func similarNames(parent *cobra.Command, typed string) []string {
	var all, similar []string
	for _, c := range parent.Commands() {
		if !c.IsAvailableCommand() {
			continue
		}
		if slices.Contains(c.SuggestFor, typed) {
			return []string{c.Name()}
		}
		if typed != "" && strings.HasPrefix(c.Name(), typed) {
			similar = append(similar, c.Name())
		}
		all = slices.Concat(all, []string{c.Name()}, c.Aliases)
	}

	if nearest := spelling.Nearest(typed, all); nearest != "" && len(similar) == 0 {
		return []string{nearest}
	}
	return similar
}

// withLikelyFlag returns the command line with an unknown flag corrected.
func withLikelyFlag(c *cobra.Command, args []string, typed string) []string {
	var names []string
	c.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	meant := spelling.Nearest(typed, names)
	if meant == "" && strings.HasSuffix(typed, "-context") { // such as Helm's --kube-context
		meant = "context"
	}

	i := slices.IndexFunc(args, func(arg string) bool { return arg == "--"+typed || strings.HasPrefix(arg, "--"+typed+"=") })
	if meant == "" || i < 0 {
		return nil
	}
	corrected := slices.Clone(args)
	corrected[i] = strings.Replace(args[i], typed, meant, 1)
	return []string{commandText("", corrected)}
}

// withLikelyArguments returns command lines in which rejected arguments have the
// flag or the subcommand that they probably lack.
func withLikelyArguments(c *cobra.Command, args []string) (likely []string) {
	name := commandName(c)
	suggest := func(words ...string) { likely = append(likely, commandText(name, append(words, givenFlags(c)...))) }
	areNames := !slices.ContainsFunc(args, func(arg string) bool { return validate.Name("", arg) != nil })
	lacksContext := !c.Flags().Changed("context")

	switch {
	case len(args) == 0:
	case name == "connect" && len(args) == 2 && !cli.TokenPattern.MatchString(args[0]+" "+args[1]):
		suggest("--context", args[0], "--to", args[1])
	case name == "drain" && len(args) == 1 && !areNames:
		suggest("--node", args[0])
	case name == "drain" && len(args) == 1 && lacksContext:
		suggest("--cluster", args[0], "--context", args[0])
		suggest("--node", args[0], "--context", "CONTEXT")
	case name == "drain" && len(args) == 1:
		suggest("--cluster", args[0])
		suggest("--node", args[0])
	case name == "service" && (args[0] == "get" || args[0] == "describe"):
		suggest(append([]string{"list"}, args[1:]...)...)
	case c.HasAvailableSubCommands():
		for _, sub := range similarNames(c, args[0]) {
			suggest(append([]string{sub}, args[1:]...)...)
		}
		if list, _, _ := c.Find([]string{"list"}); likely == nil && list != c && list.ValidateArgs(args) == nil {
			suggest("list", args[0])
		}
	case strings.Contains(c.Use, "[") || c.Args(c, nil) != nil: // It takes other arguments.
	case c.Flags().Lookup("filename") != nil && !areNames:
		suggest(eachAfter("-f", args)...)
	case areNames && lacksContext && (usesAgent(c) || c.GroupID == "install" || c.Parent().GroupID == "install"):
		suggest(eachAfter("--context", args)...)
	}
	return likely
}

func eachAfter(flag string, values []string) (words []string) {
	for _, value := range values {
		words = append(words, flag, value)
	}
	return words
}

// givenFlags returns the flags of a parsed command line.
func givenFlags(c *cobra.Command) (words []string) {
	c.Flags().Visit(func(f *pflag.Flag) {
		list, isList := f.Value.(pflag.SliceValue)
		switch text := f.Value.String(); {
		case isList:
			words = append(words, eachAfter("--"+f.Name, list.GetSlice())...)
		case f.NoOptDefVal == "":
			words = append(words, "--"+f.Name, text)
		case text == f.NoOptDefVal:
			words = append(words, "--"+f.Name)
		default:
			words = append(words, "--"+f.Name+"="+text)
		}
	})
	return words
}

// commandText joins a command's name and words that can be pasted into a shell.
func commandText(name string, words []string) string {
	for _, word := range words {
		name += " " + shell.Quote(word)
	}
	return strings.TrimSpace(name)
}

// firstExample returns the first line of a command's examples that runs it.
func firstExample(c *cobra.Command) string {
	for line := range strings.Lines(strings.ReplaceAll(c.Example, "\\\n", "")) {
		if strings.Contains(line, c.CommandPath()) && !strings.HasPrefix(strings.TrimSpace(line), "#") {
			return strings.Join(strings.Fields(line), " ")
		}
	}
	return ""
}

// An argumentsError means that a command's Args function has failed.
type argumentsError struct{ error }

func (e argumentsError) Unwrap() error { return e.error }

// markArgumentErrors also rewords cobra's messages, such as "accepts 1 arg(s)".
func markArgumentErrors(c *cobra.Command) {
	check := c.Args
	if check == nil {
		return
	}

	c.Args = func(c *cobra.Command, args []string) error {
		switch err := check(c, args); {
		case err == nil:
			return nil
		case strings.Contains(err.Error(), " arg(s)"):
			usage := strings.TrimSuffix(c.UseLine(), " [flags]")
			return argumentsError{fmt.Errorf("got %s, but the usage is: %s", render.Plural(len(args), "argument"), usage)}
		case strings.HasPrefix(err.Error(), "unknown command") && !c.HasSubCommands():
			return argumentsError{fmt.Errorf("%s takes no arguments, but got %q", commandName(c), args[0])}
		default:
			return argumentsError{err}
		}
	}
}
