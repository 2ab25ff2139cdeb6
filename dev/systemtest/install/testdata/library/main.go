// Command library acquires a lock on the Redis server named by its first argument.
package main

import (
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
)

func main() {
	client := redis.NewClient(&redis.Options{Addr: os.Args[1]})
	mu := warlock.NewMutex(client, "invoice:42", time.Hour)
	mu.Lock()
	defer mu.Unlock()
	fmt.Println("held by another:", !warlock.NewMutex(client, "invoice:42", time.Hour).TryLock())
}
