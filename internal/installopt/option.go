// Package installopt lists the options of a Kubernetes installation. The CLI's
// flags, the chart's values and schema, the agents' configuration, messages for
// Helm users, the rollback check and the reference page derive from [All].
//
// The list is generated from the options' declarations in package k8s/install/options, so
// that agents can use it without importing the installer. It reaches their fields by reflection.
package installopt

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

//go:generate go run causeway/deploy/optiontable ../..

// An Option is a flag of "clustermesh install" and its Helm value.
type Option struct {
	// Flag has no dashes, and is empty if only the chart has the option. Value is
	// the dotted name of the Helm value.
	Flag, Value string
	// Since is the first version with the flag or the value, or empty if the previous
	// release has them.
	Since string
	// Stored is the dotted name in the stored options if it differs from Value, or NotStored.
	Stored string
	// Usage is the flag's help. Doc replaces it in values.yaml and the reference, and
	// must do so if Usage names another flag.
	Usage, Doc string

	// Default is the flag's default. A boolean flag must have one.
	Default any
	// OmitDefault stores Default as the zero value, so that users can remove the
	// option before a rollback.
	OmitDefault bool
	// Chart is the default in values.yaml, if that is not the zero value.
	Chart any
	// Repeatable makes the flag take one item at a time, which may contain commas.
	Repeatable bool
	// Resets lists the fields, separated by spaces, that disabling the option clears.
	Resets string
	// Fixed is the reason why the option cannot change after the installation.
	Fixed string

	// A number must be from Min to Max, and a string must match Pattern, which Want
	// describes. Both the CLI and the chart's schema check that.
	Min, Max      float64
	Pattern, Want string
	// Schema replaces the derived schema. Options.Check must then have the
	// same rule.
	Schema Schema

	// Agent is the KEY or SECTION.KEY in the agents' configuration. It is omitted
	// while the option is zero, because the image of a rollback rejects unknown keys.
	Agent string
	// AgentValue is written instead of the option's value, and AgentPrefix before it.
	AgentValue  any
	AgentPrefix string
	// Controller passes the option to the controller, as a flag of the same name.
	Controller bool
}

// NotStored marks an option that only the chart has, or that applies to one change.
const NotStored = "-"

// Constants that the table shares with the installer.
const (
	DefaultImage    = "causeway/clustermesh"
	DefaultStorage  = "2Gi"
	DefaultMembers  = 3
	DefaultReplicas = 2
	// SecretsDir is where agents mount the Secrets that options name.
	SecretsDir = "/etc/causeway-secrets/"
)

// A Section is a group of Helm values.
type Section struct {
	Doc string
	// Empty makes it {} in values.yaml, with its values as comments.
	Empty bool
}

// ByFlag returns the option with a flag, or the zero Option.
func ByFlag(flag string) Option {
	if i := slices.IndexFunc(All, func(o Option) bool { return o.Flag == flag }); i >= 0 && flag != "" {
		return All[i]
	}
	return Option{}
}

// ByValue returns the option with a Helm value, or the zero Option.
func ByValue(value string) Option {
	if i := slices.IndexFunc(All, func(o Option) bool { return o.Value == value }); i >= 0 {
		return All[i]
	}
	return Option{}
}

// Children returns the dotted names of the values and sections directly below a
// section, or at the top for "".
func Children(section string) (names []string) {
	prefix := strings.TrimPrefix(section+".", ".")
	for _, o := range All {
		rest, below := strings.CutPrefix(o.Value, prefix)
		if key, _, _ := strings.Cut(rest, "."); below && !slices.Contains(names, prefix+key) {
			names = append(names, prefix+key)
		}
	}
	return names
}

// In returns the option's field in a struct that has the values.
func (o Option) In(options any) reflect.Value { return FieldAt(options, o.Value) }

// IsSet reports whether the option's field is neither zero nor empty.
func (o Option) IsSet(options any) bool {
	v := o.In(options)
	if v.Kind() == reflect.Slice || v.Kind() == reflect.Map {
		return v.Len() > 0
	}
	return v.IsValid() && !v.IsZero()
}

// Set stores a value that is convertible to the field's type, or to the type that
// the field points to.
func (o Option) Set(options, value any) {
	switch field, v := o.In(options), reflect.ValueOf(value); {
	case o.OmitDefault && fmt.Sprint(value) == fmt.Sprint(o.Default), v.Kind() == reflect.Slice && v.Len() == 0:
		field.SetZero()
	case field.Kind() == reflect.Pointer:
		field.Set(reflect.New(field.Type().Elem()))
		field.Elem().Set(v.Convert(field.Type().Elem()))
	default:
		field.Set(v.Convert(field.Type()))
	}
	o.ResetDependents(options)
}

// ResetDependents clears the fields in Resets, unless the option is set.
func (o Option) ResetDependents(options any) {
	if !o.IsSet(options) {
		for name := range strings.FieldsSeq(o.Resets) {
			FieldAt(options, name).SetZero()
		}
	}
}

// AgentKey splits Agent. The section of a top-level key is empty.
func (o Option) AgentKey() (section, key string) {
	if section, key, nested := strings.Cut(o.Agent, "."); nested {
		return section, key
	}
	return "", o.Agent
}

// Description returns Doc, or else Usage as prose without the flag's syntax.
func (o Option) Description() string {
	text := o.Doc
	if text == "" {
		text = strings.NewReplacer(", each KEY=VALUE", "", ", as `KEY=VALUE` (repeatable)", "", "; repeatable", "",
			"annotation ", "annotations ", "`CIDRS`", "CIDRs", "`IPS`", "IPs", "`IP`", "IP", "`URL`", "URL",
			"`MIB`", "MiB", "`SECRET`", "Secret", "`DIR`", "directory").Replace(o.Usage)
		text = strings.ReplaceAll(regexp.MustCompile("`[A-Z]+`").ReplaceAllStringFunc(text, strings.ToLower), "`", "")
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	if o.Fixed != "" {
		text += ". Fixed"
	}
	return text
}

// FieldAt returns a struct's nested field by its dotted JSON name, or the zero Value.
func FieldAt(object any, path string) reflect.Value {
	v := reflect.Indirect(reflect.ValueOf(object))
	for name := range strings.SplitSeq(path, ".") {
		v = fieldNamed(v, name)
		if !v.IsValid() {
			break
		}
	}
	return v
}

// fieldNamed avoids reflect.VisibleFields, which would slow every start of the CLI.
func fieldNamed(v reflect.Value, name string) reflect.Value {
	for i := range v.NumField() {
		if field := v.Type().Field(i); field.Anonymous {
			if inner := fieldNamed(v.Field(i), name); inner.IsValid() {
				return inner
			}
		} else if JSONName(field) == name {
			return v.Field(i)
		}
	}
	return reflect.Value{}
}

// JSONName returns the name in a field's JSON tag.
func JSONName(field reflect.StructField) string {
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return name
}
