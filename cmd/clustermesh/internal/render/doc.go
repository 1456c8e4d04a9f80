// Package render formats command output as tables, colored text, JSON or YAML.
package render
