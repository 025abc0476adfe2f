/* What the changes in lua.patch call. */

/* The deepest recursion of the pattern matcher. It takes less than 1 MB of the thread's stack. */
#define SANDBOX_PATTERN_DEPTH_MAX 4000

/* The largest number of equals signs in a long bracket. */
#define SANDBOX_BRACKET_LEVEL_MAX 65535

/* Reading this many bytes counts as one instruction. */
#define SANDBOX_BYTES_PER_STEP 32

/* A call of the host counts as this many instructions, because it may run a slow command. */
#define SANDBOX_STEPS_PER_HOST_CALL 50

/* The longest string that the host may copy without checking the memory limit. */
#define SANDBOX_SHORT_STRING_MAX 1024

/* Creates the global table `sandbox`. */
void sandbox_open (lua_State *L);

/* Calls the count hook. If that raises an error, the thread's next instruction calls it again. */
void sandbox_look (lua_State *L);

/* Raises the error for a write to a sealed table. */
void sandbox_refuse (lua_State *L);

/* The hash of all bytes of a long string. */
unsigned int sandbox_hash (lua_State *L, const char *bytes, size_t len);

/* As lua_gc, but the collector's settings stay as they are. */
int sandbox_gc (lua_State *L, int what, int data);

/* Returns the table, or raises an error if it is sealed. */
static inline Table *sandbox_writable (lua_State *L, Table *table) {
  if (table->sealed) sandbox_refuse(L);
  return table;
}

/* Counts work as instructions, in a place where no hook may run. */
static inline void sandbox_charge (lua_State *L, size_t steps) {
  L->hookcount = steps < (size_t)L->hookcount ? L->hookcount - (int)steps : 1;
}

/* Counts work as instructions, and calls the hook when it is due. May raise an error. */
static inline void sandbox_work (lua_State *L, size_t steps) {
  if (steps < (size_t)L->hookcount) L->hookcount -= (int)steps;
  else sandbox_look(L);
}
