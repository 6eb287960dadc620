//! What the layers between the driver and a machine have in common. Each has a field `machine`.

/// The items of `Machine` that no layer changes. `M` is the type of the inner machine.
macro_rules! forward_to_machine {
    () => {
        type Message = M::Message;
        type LogDone = M::LogDone;
        type LogOperation = M::LogOperation;

        fn lend_buffer(&mut self, conn: ConnId) -> Option<(Vec<u8>, usize)> {
            self.machine.lend_buffer(conn)
        }

        fn on_certified(&mut self, conn: ConnId, names: &[Vec<u8>]) {
            self.machine.on_certified(conn, names);
        }

        fn on_secured(&mut self, conn: ConnId, channel: replication::link::channel::Channel) {
            self.machine.on_secured(conn, channel);
        }

        #[inline]
        fn awaited_poll_ns(&self) -> u64 {
            self.machine.awaited_poll_ns()
        }

        #[inline]
        fn next_request_due_ns(&self) -> Option<u64> {
            self.machine.next_request_due_ns()
        }

        fn cores_for_clients(&self) -> Option<base::placement::ActiveCores> {
            self.machine.cores_for_clients()
        }

        #[inline]
        fn is_light(&self, message: &M::Message) -> bool {
            self.machine.is_light(message)
        }

        fn on_thread_changed(&mut self, core: u16) {
            self.machine.on_thread_changed(core);
        }

        #[inline]
        fn has_blocked_clients(&self) -> bool {
            self.machine.has_blocked_clients()
        }
    };
}

/// Implements `Drives` for a layer, since no layer touches the log.
macro_rules! forward_log {
    ($layer:ident) => {
        impl<M: crate::Drives> crate::Drives for $layer<M> {
            type Buffer = M::Buffer;

            fn into_operation(operation: M::LogOperation) -> crate::file::Operation<M::Buffer> {
                M::into_operation(operation)
            }

            fn from_done(done: crate::file::Done<M::Buffer>) -> M::LogDone {
                M::from_done(done)
            }

            fn log_buffers(&self) -> Vec<&[u8]> {
                self.machine.log_buffers()
            }

            fn log_segment(&self) -> Option<u64> {
                self.machine.log_segment()
            }
        }
    };
}

pub(crate) use {forward_log, forward_to_machine};
