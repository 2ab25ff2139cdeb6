package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// usageError rewrites err, with which cobra rejected args, as one line that names the cause.
func usageError(cmd *cobra.Command, args []string, err error) error {
	if !cmd.HasParent() {
		err = cmp.Or(leadingFlagError(cmd, args), err)
	}
	text, similar, found := strings.Cut(err.Error(), "\n\nDid you mean this?\n")
	if found {
		text += ": did you mean " + strings.Join(strings.Fields(similar), " or ") + "?"
	}
	if unknownFlag(err) == "tls" { // redis-cli has it
		text += ": to reach Redis over TLS, use --redis rediss://HOST:PORT"
	}
	return fmt.Errorf("%s (see %s --help)", text, cmd.CommandPath())
}

// leadingFlagError checks the flags before the command's name. cobra assumes that an unknown
// flag there takes a value, so it mistakes another word for the command and blames that.
func leadingFlagError(root *cobra.Command, args []string) error {
	root.InitDefaultHelpFlag()
	root.InitDefaultVersionFlag()
	root.Flags().SetInterspersed(false)
	err := root.ParseFlags(args)
	name := unknownFlag(err)
	for _, cmd := range root.Commands() {
		flag := cmd.Flags().Lookup(name)
		if len(name) == 1 {
			flag = cmd.Flags().ShorthandLookup(name)
		}
		if flag == nil {
			continue
		}
		if !namesCommand(root, args) { // then cobra is right
			return nil
		}
		return fmt.Errorf("put --%s after the command's name", flag.Name)
	}
	return err
}

// namesCommand reports whether an argument before -- is the name of a command.
func namesCommand(root *cobra.Command, args []string) bool {
	if dash := slices.Index(args, "--"); dash >= 0 {
		args = args[:dash]
	}
	return slices.ContainsFunc(root.Commands(), func(cmd *cobra.Command) bool {
		return slices.Contains(args, cmd.Name()) || slices.ContainsFunc(args, cmd.HasAlias)
	})
}

// unknownFlag returns the name of the flag that err reports as unknown, or "".
func unknownFlag(err error) string {
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) {
		return ""
	}
	return unknown.GetSpecifiedName()
}

// missingKeyError returns err, which reports a missing argument, with a hint if the user may
// have passed it to --key. The hint omits the value, which could be a secret.
func missingKeyError(cmd *cobra.Command, err error) error {
	if !cmd.Flags().Changed("key") {
		return err
	}
	return fmt.Errorf("%w; --key is the TLS private key: give the lock's key without a flag", err)
}
