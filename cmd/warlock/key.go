package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/safe"
)

const keyHelp = `

KEY may also be a key as ls prints it, such as "lock:\xff", if no lock with that
literal name is in use. With --quoted, KEY is only read in that form. Then put
it in single quotes, as in '"lock:\xff"'.`

// acceptListedKeys adds --quoted and its help to cmd, which must call parseKey.
func (s *settings) acceptListedKeys(cmd *cobra.Command) *cobra.Command {
	cmd.Long += keyHelp
	cmd.Flags().BoolVar(&s.quoted, "quoted", false, "KEY is exactly as ls prints it")
	return cmd
}

// A keyArg is the KEY of a command that looks up a lock. Any text is a valid key, so the quoted
// form of one key is also another key. Which of them is in use shows what the user means.
type keyArg struct {
	key    string // the literal meaning, or the only one
	listed string // another key that ls prints in this way, or ""
}

func (s *settings) parseKey(arg string) (keyArg, error) {
	unquoted, isQuoted := unquote(arg)
	switch {
	case s.quoted && isQuoted:
		return keyArg{key: unquoted}, nil
	case s.quoted && sanitize(arg) != arg:
		// Without its quotes it may have passed through a shell, which also removes backslashes.
		err := errors.New("--quoted needs KEY exactly as ls prints it: put that in single quotes")
		return keyArg{}, &exit{status: exitUsage, err: err}
	case isQuoted && sanitize(unquoted) != unquoted:
		return keyArg{key: arg, listed: unquoted}, nil
	}
	// A shell removes the quotes from a pasted key, but leaves escapes such as \xff.
	if key, ok := unquote(`"` + arg + `"`); ok && key != arg && !safe.IsPrintable(key) {
		return keyArg{key: arg, listed: key}, nil
	}
	return keyArg{key: arg}, nil
}

// unquote reads a double-quoted Go string. Unlike strconv.Unquote, it never replaces a byte.
func unquote(text string) (key string, ok bool) {
	key, err := strconv.Unquote(text)
	return key, err == nil && text[0] == '"' && utf8.ValidString(text)
}

// inspect returns the lock that k means. That is the literal key, unless only the listed one is
// in use. If both are, it also returns the listed one as rival.
func (k keyArg) inspect(
	ctx context.Context, client redis.UniversalClient,
) (status warlock.Status, rival *warlock.Status, err error) {
	status, err = warlock.Inspect(ctx, client, k.key)
	if k.listed == "" || errors.Is(err, warlock.ErrUnavailable) {
		return status, nil, err
	}
	listed, listedErr := warlock.Inspect(ctx, client, k.listed)
	switch {
	case errors.Is(listedErr, warlock.ErrUnavailable), listedErr != nil && ctx.Err() != nil:
		return warlock.Status{}, nil, listedErr
	case listedErr != nil || isFree(listed): // an ACL may deny the key that is not meant
		return status, nil, err
	case err != nil || isFree(status):
		return listed, nil, nil
	}
	return status, &listed, nil
}

// heldBy returns the key that k means in a request about the holder id.
func (k keyArg) heldBy(
	ctx context.Context, client redis.UniversalClient, id string,
) (string, error) {
	if k.listed == "" {
		return k.key, nil
	}
	isHolder := func(h warlock.Holder) bool { return h.ID == id }
	switch status, rival, err := k.inspect(ctx, client); {
	case err != nil:
		return "", exitFor(err)
	case rival == nil || !slices.ContainsFunc(rival.Holders, isHolder):
		return status.Key, nil
	case slices.ContainsFunc(status.Holders, isHolder):
		return "", k.ambiguous()
	}
	return k.listed, nil
}

// ambiguous returns the error for a KEY whose two meanings are both in use.
func (k keyArg) ambiguous() error {
	err := fmt.Errorf("KEY fits two locks: use %s or %s", quotedArgs(k.key), quotedArgs(k.listed))
	return &exit{status: exitUsage, err: err}
}

// quotedArgs returns the words that name key in a shell, and no other key.
func quotedArgs(key string) string { return "--quoted " + shellQuote(sanitize(key)) }
