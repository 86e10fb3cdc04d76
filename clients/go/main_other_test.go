//go:build !linux

package oms_test

import "os/exec"

func endWithParent(*exec.Cmd) {}
