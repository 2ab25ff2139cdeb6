package main

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// usageError returns err, with which cobra rejected args, and where to find help.
func usageError(cmd *cobra.Command, args []string, err error) error {
	if !cmd.HasParent() {
		// cobra assumes that an unknown flag before the command takes a value. It then blames
		// the next word as an unknown command, even if that is a URL with a password.
		cmd.Flags().SetInterspersed(false)
		err = cmp.Or(cmd.ParseFlags(args), err)
	}
	text := strings.Replace(oneLine(err), " Did you mean this?", "; did you mean:", 1)
	switch unknown, ok := errors.AsType[*pflag.NotExistError](err); {
	case ok && unknown.GetSpecifiedName() == "tls": // redis-cli has it
		text += ": to reach Redis over TLS, use --redis rediss://HOST:PORT"
	case ok && !cmd.HasParent():
		text += ": a command's flags go after its name"
	}
	return fmt.Errorf("%s (see %s --help)", text, cmd.CommandPath())
}

// missingKeyError returns err, which reports a missing argument, with a hint if the user may
// have passed it to --key. The hint omits the value, which could be a secret.
func missingKeyError(cmd *cobra.Command, err error) error {
	if !cmd.Flags().Changed("key") {
		return err
	}
	return fmt.Errorf("%w; --key is the TLS private key: give the lock's key without a flag", err)
}
