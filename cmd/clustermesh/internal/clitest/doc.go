// Package clitest provides a fake agent, an environment and fixtures for testing
// commands in process.
package clitest
