package oms_test

import (
	"os/exec"
	"syscall"
)

// endWithParent keeps a server from outliving a test that panics.
func endWithParent(process *exec.Cmd) {
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
