// Command warlock runs commands under Redis locks, and inspects and releases locks.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock/cmd/warlock/internal/job"
	"github.com/warlock-go/warlock/cmd/warlock/internal/wrongtype"
)

func main() {
	if job.IsGuard() {
		job.Guard()
		return
	}
	args := hidePasswords(os.Args)
	job.ReapOrphans()
	exitAsInit(endSignals...)
	logging.Disable() // go-redis would log connection failures to standard error
	os.Exit(newSettings().execute(context.Background(), args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// execute runs the command line args, and returns the exit status.
func (s *settings) execute(
	ctx context.Context, args []string, in io.Reader, out, errs io.Writer,
) int {
	root := newRoot(s)
	root.SetArgs(args)
	root.SetIn(in)
	checked := &checkedWriter{Writer: out}
	root.SetOut(checked)
	if isTerminal(out) { // top needs the *os.File to draw on
		root.SetOut(out)
	}
	root.SetErr(errs)
	if cmd, _, _ := root.Find(args); cmd.Name() == "run" {
		surviveBrokenPipes() // from the first message to the last
	}
	cmd, err := root.ExecuteContextC(ctx)
	if checked.err != nil {
		err = &exit{status: exitOutput, err: checked.err}
	}
	if err == nil {
		return 0
	}
	var e *exit
	if !errors.As(err, &e) {
		e = &exit{status: exitUsage, err: usageError(cmd, args, err)} // any other error is cobra's
	}
	if e.err != nil {
		fmt.Fprintln(errs, "warlock:", oneLine(e.err))
	}
	if e.interrupted {
		job.Interrupt()
	}
	return e.status
}

// A checkedWriter remembers the first write error.
type checkedWriter struct {
	io.Writer
	err error
}

func (w *checkedWriter) Write(p []byte) (n int, err error) {
	n, err = w.Writer.Write(p)
	if w.err == nil {
		w.err = err
	}
	return n, err
}

// oneLine returns the text of err on one line, without the "warlock: " prefix.
func oneLine(err error) string {
	text, _ := wrongtype.Explain(err)
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\t' })
	return strings.TrimPrefix(strings.Join(lines, " "), "warlock: ")
}
