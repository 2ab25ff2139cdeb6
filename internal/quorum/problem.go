package quorum

import (
	"fmt"
	"slices"
	"strings"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/send"
)

// A problem is the error of a request to which too few servers have answered.
type problem struct {
	text   string
	causes []error
}

// newProblem returns the error of some failures. No waiting mends the error only if the
// servers that will go on failing leave no majority. Else the outcome is not known if a server
// has not answered. Else no request may still run.
func newProblem(q *Quorum, failures []failure, what string) error {
	if err := q.mismatch(); err != nil {
		return err
	}
	var final, lost, passing []error
	var texts []string
	slices.SortFunc(failures, func(f, g failure) int { return f.server.number - g.server.number })
	for _, f := range failures {
		text, _, _ := strings.Cut(f.err.Error(), "\n") // without the stack of a panic
		texts = append(texts, fmt.Sprintf("%v: %s", f.server, text))
		switch {
		case isLocal(f.err):
			continue
		case protocol.KindOf(f.err) == protocol.KindPermanent:
			final = append(final, f.err)
		case send.IsUnanswered(f.err):
			lost = append(lost, f.err)
		default:
			passing = append(passing, f.err)
		}
	}
	p := &problem{text: what + ": " + strings.Join(texts, "; ")}
	switch {
	case len(final) > len(q.servers)-q.majority:
		p.causes = final
	case len(lost) > 0:
		p.causes = lost
	default: // also after a strange answer: other servers may yet make a majority
		p.causes = append(passing, protocol.TransientError(what))
	}
	return p
}

func (p *problem) Error() string   { return p.text }
func (p *problem) Unwrap() []error { return p.causes }
