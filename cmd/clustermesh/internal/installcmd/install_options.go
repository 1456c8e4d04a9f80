package installcmd

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/installopt"
	"causeway/internal/yamlfile"
	"causeway/k8s/install/options"
	"causeway/observe/flow"
)

// optionFlags holds a pointer to the value of each flag in installopt.All, by name.
type optionFlags map[string]any

// addOptionFlags adds the flags of the stored options. A flag's type follows from
// its field's.
func addOptionFlags(flags *pflag.FlagSet) optionFlags {
	values := optionFlags{}
	blank := new(options.Options)
	for _, o := range installopt.All {
		if o.Flag == "" || o.Stored == installopt.NotStored {
			continue
		}
		t := o.In(blank).Type()
		if t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		text, isText := o.Default.(string)
		number, _ := o.Default.(int)
		switch kind := t.Kind(); {
		case isText || kind == reflect.String:
			values[o.Flag] = flags.String(o.Flag, text, o.Usage)
		case kind == reflect.Bool:
			values[o.Flag] = flags.Bool(o.Flag, o.Default == true, o.Usage)
		case kind == reflect.Uint8:
			values[o.Flag] = flags.Uint8(o.Flag, uint8(number), o.Usage)
		case kind == reflect.Uint16 || o.Flag == "controller-replicas":
			values[o.Flag] = flags.Uint16(o.Flag, uint16(number), o.Usage)
		case kind == reflect.Int:
			values[o.Flag] = flags.Int(o.Flag, number, o.Usage)
		case kind == reflect.Float64:
			fraction, _ := o.Default.(float64)
			values[o.Flag] = flags.Float64(o.Flag, fraction, o.Usage)
		case o.Repeatable:
			values[o.Flag] = flags.StringArray(o.Flag, nil, o.Usage)
		default:
			values[o.Flag] = flags.StringSlice(o.Flag, nil, o.Usage)
		}
	}
	return values
}

// addOptionCompletions completes the options whose schema lists their values.
func addOptionCompletions(cmd *cobra.Command) {
	for _, o := range installopt.All {
		choices, _ := o.Schema["enum"].([]any)
		var words []string
		for _, choice := range choices {
			if text, _ := choice.(string); text != "" {
				words = append(words, strings.ToLower(text))
			}
		}
		if o.Flag == "transit" {
			words = append(words, "off")
		}

		if words != nil {
			_ = cmd.RegisterFlagCompletionFunc(o.Flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
		}
	}
}

// apply changes the options whose flags were given, and keeps the others. A
// feature precedes its settings in the table, so disabling it clears the stored
// ones, and Options.Check then rejects the given ones.
func (values optionFlags) apply(flags *pflag.FlagSet, o *options.Options) error {
	for _, option := range installopt.All {
		if values[option.Flag] == nil || !flags.Changed(option.Flag) {
			continue
		}
		value, err := parseOption(option, reflect.ValueOf(values[option.Flag]).Elem().Interface(), o)
		if err != nil {
			text := strings.Trim(flags.Lookup(option.Flag).Value.String(), "[]")
			if item, ok := errors.AsType[itemError](err); ok {
				text = strconv.Quote(item.text)
			}
			return cli.UsageError("--%s %s: %v", option.Flag, text, err)
		}
		option.Set(o, value)
	}
	// A command that disables a feature may still have its settings, which are ignored.
	if flags.Changed("global-dns-zone") {
		installopt.ByFlag("global-dns-zone").ResetDependents(o)
	}
	if flags.Changed("transit-proxy") && o.Transit.Proxy == "" {
		o.Transit.NoProxy = ""
	}
	return nil
}

// parseOption converts a flag's value for its field, and clears the stored
// settings that the value makes obsolete.
func parseOption(option installopt.Option, value any, o *options.Options) (any, error) {
	text, _ := value.(string)
	switch option.Flag {
	case "agent-update-strategy":
		return options.ParseUpdateStrategy(text), nil
	case "api-server":
		o.APIServer = options.ParseAPIServer(text)
		return o.APIServer.Host, nil
	case "controller-replicas":
		if value == uint16(0) {
			return nil, errors.New("want at least 1")
		}
	case "global-dns-acme-domain":
		return canonicalDomain(text), nil
	case "global-dns-mode":
		value = strings.ToLower(text)
		if value == options.GlobalDNSNodes {
			o.GlobalDNS.Port = 0
			o.GlobalDNS.Annotations = nil
		}
	case "transit":
		switch strings.ToLower(text) {
		case "loadbalancer":
			return options.TransitLoadBalancer, nil
		case "nodeport":
			return options.TransitNodePort, nil
		case "off":
			o.Transit = options.Transit{TransitProxy: o.Transit.TransitProxy}
			return "", nil
		}
		return nil, errors.New("want loadbalancer, nodeport or off")
	}
	if items, ok := value.([]string); ok {
		return parseList(option, items, option.In(o).Interface())
	}
	if value == 0 && option.Min > 0 && option.Default != nil { // A stored 0 would select the default.
		return nil, errors.New("want a positive number")
	}
	return value, nil
}

// parseList converts a flag's items to the type of field.
func parseList(option installopt.Option, items []string, field any) (any, error) {
	if option.Repeatable || option.Flag == "global-dns-zone" { // An empty argument removes all items.
		items = slices.DeleteFunc(slices.Clone(items), func(item string) bool { return item == "" })
	}
	var w options.Workload
	switch {
	case option.Flag == "global-dns-zone":
		return parseEach(items, func(zone string) (string, error) { return canonicalDomain(zone), nil })
	case strings.HasSuffix(option.Value, ".resources"):
		err := w.SetResources(items)
		return w.Resources, err
	case strings.HasSuffix(option.Value, ".tolerations"):
		w.SetTolerations(items)
		return w.Tolerations, nil
	}
	switch field.(type) {
	case map[string]string:
		return options.ParsePairs(items)
	case []uint16:
		return parseEach(items, func(text string) (uint16, error) {
			port, err := strconv.ParseUint(text, 10, 16)
			return uint16(port), err
		})
	case []netip.Prefix:
		return parseEach(items, func(text string) (cidr netip.Prefix, err error) {
			if cidr, err = netip.ParsePrefix(text); err != nil {
				err = errors.New("want a CIDR such as 10.244.0.0/16")
			}
			return cidr, err
		})
	case []flow.Filter:
		return parseEach(items, func(text string) (f flow.Filter, err error) {
			if err = yamlfile.Unmarshal([]byte(text), &f); err != nil {
				err = fmt.Errorf("%w; want a filter such as '{verdicts: [dropped]}'", err)
			}
			return f, err
		})
	}
	return items, nil
}

// An itemError is about one item of a list.
type itemError struct {
	error
	text string
}

func parseEach[T any](items []string, parse func(string) (T, error)) (all []T, err error) {
	for _, item := range items {
		value, err := parse(item)
		if err != nil {
			return nil, itemError{err, item}
		}
		all = append(all, value)
	}
	return all, nil
}

func canonicalDomain(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// runFlags are the flags of upgrade that change no option.
var runFlags = []string{"kubeconfig", "context", "namespace", "output", "force-conflicts", "dry-run", "check", "wait", "timeout"}

// reconfigures reports whether an upgrade has flags that change the installation.
func reconfigures(flags *pflag.FlagSet) (changes bool) {
	flags.VisitAll(func(f *pflag.Flag) { changes = changes || (f.Changed && !slices.Contains(runFlags, f.Name)) })
	return changes
}
