package valuesfile

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"causeway/internal/installopt"
	"causeway/k8s/install/internal/jsontree"
)

// Templates returns the named templates that copy values to where they are used.
func (g Generator) Templates() []byte {
	return []byte("{{/* Generated from the options' declarations by go tool task gen. Do not edit. */}}\n" +
		define("sections", "The sections of the agents' configuration that have such keys.", strings.Join(agentSections(), " ")) +
		define("settings", "The keys of .section that are copies of values.", agentSettings()) +
		define("controllerFlags", "The controller's flags that are copies of values.", g.controllerFlags()) +
		define("uiFlags", "The UI's flags that are copies of values.", g.uiFlags()) +
		define("ports", "The ports in effect, as a YAML map.", portsInEffect()))
}

func define(name, about, body string) string {
	return fmt.Sprintf("\n{{/* %s */}}\n{{- define \"causeway.%s\" }}%s\n{{- end }}\n", about, name, body)
}

// with returns a line that is rendered if a value is set.
func with(value, line string) string {
	return fmt.Sprintf("\n{{- with %s }}\n%s\n{{- end }}", value, line)
}

// lookup returns the expression for a dotted value, whose sections may be missing.
func lookup(values, name string) string {
	depth := strings.Count(name, ".")
	return strings.Repeat("(", depth) + values + "." + strings.ReplaceAll(name, ".", ").")
}

func agentSections() (sections []string) {
	for _, o := range installopt.All {
		if section, _ := o.AgentKey(); section != "" && !slices.Contains(sections, section) {
			sections = append(sections, section)
		}
	}
	return sections
}

func agentSettings() (text string) {
	for _, section := range append(agentSections(), "") {
		text += fmt.Sprintf("\n\n{{- if eq .section %q }}", section)
		for _, o := range installopt.All {
			if own, key := o.AgentKey(); key != "" && own == section {
				text += with(lookup(".root.Values", o.Value), settingLine(o))
			}
		}
		text += "\n{{- end }}"
	}
	return text
}

func settingLine(o installopt.Option) string {
	section, key := o.AgentKey()
	if section != "" {
		key = "  " + key
	}

	switch {
	case o.AgentValue != nil:
		return key + ": " + jsontree.Text(o.AgentValue)
	case o.AgentPrefix != "":
		return fmt.Sprintf("%s: {{ print %q . | toJson }}", key, o.AgentPrefix)
	}
	return key + ": {{ toJson . }}"
}

// controllerFlags leaves out the settings of a feature that is disabled.
func (g Generator) controllerFlags() (text string) {
	for _, o := range installopt.All {
		if !o.Controller {
			continue
		}

		value := lookup(".Values", o.Value)
		section, _, _ := strings.Cut(o.Value, ".")
		if enabled := installopt.ByValue(section + ".enabled"); enabled.Default == false {
			value = "and " + lookup(".Values", enabled.Value) + " " + value
		}
		text += with(value, g.flagLine(o, o.Flag))
	}
	return text
}

// uiFlags passes on the UI's strings.
func (g Generator) uiFlags() (text string) {
	for _, o := range installopt.All {
		if flag, isUI := strings.CutPrefix(o.Flag, "ui-"); isUI && g.TypeOf(o).Kind() == reflect.String {
			text += with(lookup(".Values", o.Value), g.flagLine(o, flag))
		}
	}
	return text
}

func (g Generator) flagLine(o installopt.Option, flag string) string {
	argument := "."
	switch zero := reflect.Zero(g.TypeOf(o)); {
	case zero.Kind() == reflect.Slice:
		argument = `(join "," .)`
	case zero.CanInt() || zero.CanUint():
		argument = "(int64 .)" // Helm has a float, which prints with an exponent.
	}
	return fmt.Sprintf(`- {{ print "--%s=" %s | quote }}`, flag, argument)
}

func portsInEffect() (text string) {
	for _, name := range installopt.Children("ports") {
		if usual, isSingle := installopt.ByValue(name).Default.(int); isSingle {
			key := strings.TrimPrefix(name, "ports.")
			text += fmt.Sprintf("\n%s: {{ %s | int | default %d }}", key, lookup(".Values", name), usual)
		}
	}
	return text
}
