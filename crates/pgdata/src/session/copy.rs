//! Copies rows from one server to another.

use futures::{SinkExt as _, TryStreamExt as _};

use super::{Session, SessionError};

impl Session {
    /// Passes the output of a `COPY ... TO STDOUT` in this session to a `COPY ... FROM STDIN` in another one. `on_row` is called for
    /// each row.
    pub async fn copy_to(
        &self,
        (output, input): (&str, &str),
        other: &Self,
        mut on_row: impl FnMut() + Send,
    ) -> Result<(), SessionError> {
        let copy = async {
            let mut sink = std::pin::pin!(other.client.copy_in(input).await?);
            let mut rows = std::pin::pin!(self.client.copy_out(output).await?);
            while let Some(row) = rows.try_next().await? {
                sink.feed(row).await?;
                on_row();
            }
            sink.finish().await.map(drop)
        };
        self.limited(copy).await
    }
}
