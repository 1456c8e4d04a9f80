// Package helm embeds the parts of the Helm chart from which the CLI renders an
// installation's objects.
package helm

import "embed"

// Files has the chart in its directory "causeway", without the dashboards and the schema.
//
//go:embed all:causeway/templates causeway/generated causeway/values.yaml
var Files embed.FS
