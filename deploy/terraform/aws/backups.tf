# Destroying the module fails while this bucket has backups, and so keeps them.
resource "aws_s3_bucket" "backups" {
  bucket_prefix = "${var.name}-backups-"
}

# Instances may write but not delete, so with versions they cannot destroy a backup.
resource "aws_s3_bucket_versioning" "backups" {
  bucket = aws_s3_bucket.backups.id

  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "backups" {
  bucket = aws_s3_bucket_versioning.backups.bucket

  rule {
    id     = "retention"
    status = "Enabled"

    # The backups that are named after their times. latest.backup, a copy of the newest, never expires.
    filter {
      prefix = "2"
    }

    expiration {
      days = var.backups.retention_days
    }
  }

  rule {
    id     = "leftovers"
    status = "Enabled"
    filter {}

    noncurrent_version_expiration {
      noncurrent_days = 7
    }

    abort_incomplete_multipart_upload {
      days_after_initiation = 1
    }
  }
}
