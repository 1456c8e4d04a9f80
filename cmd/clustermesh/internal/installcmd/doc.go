// Package installcmd implements the commands that install, upgrade, roll back and
// uninstall Causeway on Kubernetes, and the Helm hooks.
package installcmd
