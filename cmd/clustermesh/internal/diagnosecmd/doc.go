// Package diagnosecmd implements troubleshoot, connectivity and bundle.
package diagnosecmd
