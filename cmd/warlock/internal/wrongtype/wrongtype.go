// Package wrongtype explains the error for a key that holds a list, a hash or the like.
package wrongtype

import (
	"errors"
	"strings"

	"github.com/redis/go-redis/v9"
)

const explanation = "not a lock: the key (or a companion key) holds another type of data"

// Explain returns the text of err, and whether Redis replied WRONGTYPE. If so, an explanation
// replaces that reply, which names a script's hash and line, and the advice that follows it.
func Explain(err error) (text string, ok bool) {
	reply, ok := errors.AsType[redis.Error](err)
	if !ok || !strings.Contains(reply.Error(), "WRONGTYPE") { // old servers put it in the middle
		return err.Error(), false
	}
	operation, _, ok := strings.Cut(err.Error(), reply.Error())
	if !ok {
		return err.Error(), false
	}
	return operation + explanation, true
}
